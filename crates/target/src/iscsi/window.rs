//! The command window, which both the login phase and the full feature phase advertise in MaxCmdSN.

/// Most commands in progress per session. open-iscsi uses 32 to 128; more would only queue.
pub const COMMAND_WINDOW: u32 = 128;
