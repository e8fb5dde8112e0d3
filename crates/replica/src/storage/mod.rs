//! openraft's storage traits, implemented on a pool: the log store and the state machine.

pub(crate) mod digests;
pub(crate) mod early_ack;
pub mod log_store;
pub(crate) mod loss;
pub(crate) mod raft_snapshot;
pub mod state_machine;

use crate::model::types::Config;

/// The handle to a member's Raft core.
pub type Raft = openraft::Raft<Config, state_machine::StateMachine>;
