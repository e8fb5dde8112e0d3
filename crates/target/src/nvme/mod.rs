//! NVMe/TCP as state machines without I/O. Each volume is a subsystem with one namespace.
//!
//! ```text
//! admin, identify, logs   a controller's registers, features, events and pages
//! io                      the NVM command set, on a BlockDevice
//! connect, auth           the first commands of every queue
//! queue                   one connection: capsules, data transfers and memory
//! pdu, command            wire formats
//! ```
//! Comments cite clauses by title from three specifications: NVM Express Base 2.0 ("Base"), the NVM
//! Command Set 1.0 ("NVM"), and the TCP Transport 1.0 ("TCP").

pub(crate) mod admin;
pub(crate) mod auth;
pub(crate) mod command;
pub(crate) mod connect;
pub(crate) mod health;
pub(crate) mod identify;
pub(crate) mod io;
pub(crate) mod limits;
mod logs;
pub(crate) mod pdu;
pub(crate) mod queue;
#[cfg(test)]
mod tests;
mod wire;
