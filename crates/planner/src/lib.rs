//! Decides where a volume's replicas go and how its Raft group changes. The operator, local mode and
//! the simulator share it.
//!
//! Every function is deterministic, and none does I/O or reads a clock. A controller builds a
//! [`view::View`] from its records and the pools' status, carries out one decision, and starts
//! over. So it can be killed between any two steps.
//!
//! | Module | Question |
//! |---|---|
//! | [`view`] | What state is the volume in? |
//! | [`placement`] | Which pools get new replicas? |
//! | [`layout`] | Which pools do a volume's rules allow, and does it keep them? |
//! | [`locality`] | Can a replica move to the node that uses its volume? |
//! | [`balance`] | Which replica should move next? |
//! | [`moves`] | How does a move proceed, and when is it abandoned? |
//! | [`step`] | What is the next membership change? |
//! | [`gate`] | May a replica leave, and who must vouch for its data? |
//! | [`witness`] | When does a volume get, keep or give up a witness? |
//! | [`repair`] | What is the next action, given the pools that are free? |
//! | [`leader`] | Which replica should lead? |

pub mod balance;
pub mod gate;
#[doc(hidden)]
pub mod internal;
pub mod layout;
pub mod leader;
mod lineage;
pub mod locality;
pub mod moves;
pub mod placement;
pub mod repair;
pub mod step;
#[cfg(test)]
mod testing;
pub mod view;
pub mod witness;
