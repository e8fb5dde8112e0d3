//! Two sites with real pools in this process, and a repository in a directory.
#![allow(clippy::unwrap_used)]

mod acceptance;
mod accidents;
mod model;
mod order;
mod rules;
mod site;
mod switchover;
mod world;
