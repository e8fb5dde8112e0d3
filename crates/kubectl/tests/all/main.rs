//! The plugin's commands against the simulated API server.

mod adopt;
mod advice;
mod bundle;
mod cluster;
mod doctor;
mod history;
mod import;
mod namespaces;
mod nodes;
mod revert;
mod standby;
mod undelete;
mod views;
