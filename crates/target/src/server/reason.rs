//! The reasons for which a connection ends.

use std::io;

use ballast_client::DeviceError;
use ballast_rpc::accept::Expired;

use super::hosts::Refusal;
use crate::iscsi::framing::FrameError;
use crate::iscsi::login::LoginStatus;
use crate::iscsi::session::SessionError;
use crate::nvme::pdu::FatalError;

/// Why a connection ended; used for the log.
#[derive(Debug, thiserror::Error)]
pub(super) enum EndReason {
    #[error("the initiator closed the connection")]
    ClosedByInitiator,
    #[error("logged out")]
    Logout,
    /// The initiator keeps its disk, and logs in again.
    #[error("logged out at the target's request, or by a cold reset")]
    Dismissed,
    #[error("{0}")]
    ClosedByTarget(&'static str),
    #[error("the initiator did not respond to a ping")]
    PingTimeout,
    #[error("the host sent no Keep Alive")]
    KeepAliveTimeout,
    #[error("login: {0}")]
    Login(LoginStatus),
    #[error("not an iSCSI login")]
    NotLogin,
    #[error(transparent)]
    Host(#[from] Refusal),
    #[error(transparent)]
    Expired(#[from] Expired),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Session(#[from] SessionError),
    #[error(transparent)]
    Nvme(FatalError),
    #[error(transparent)]
    Device(#[from] DeviceError),
    #[error(transparent)]
    Io(#[from] io::Error),
}
