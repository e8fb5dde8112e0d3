//! Login status codes (RFC 7143 section 11.13.5).

use std::net::SocketAddr;

use crate::iscsi::text;

/// Status-Class and Status-Detail of a Login Response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LoginStatus {
    /// The login may proceed.
    #[error("success")]
    Success,
    /// Target moved temporarily, to this address.
    #[error("the target has moved temporarily to {0}")]
    Moved(SocketAddr),
    /// Miscellaneous initiator error.
    #[error("the initiator violated the login protocol")]
    InitiatorError,
    /// The initiator could not be authenticated.
    #[error("authentication failed")]
    AuthenticationFailed,
    /// The initiator is not authorized to use the target.
    #[error("this initiator may not use that target")]
    Forbidden,
    /// No such target.
    #[error("target not found")]
    NotFound,
    /// The version range does not include 0.
    #[error("unsupported iSCSI version")]
    UnsupportedVersion,
    /// A mandatory key is missing.
    #[error("InitiatorName or TargetName is missing")]
    MissingParameter,
    /// Neither Normal nor Discovery.
    #[error("unknown session type")]
    SessionType,
    /// The TSIH matches no session that could accept the connection.
    #[error("no such session")]
    NoSession,
    /// A request that is not allowed during login.
    #[error("request not allowed during login")]
    InvalidDuringLogin,
    /// The target exists but is temporarily unavailable. The initiator may retry.
    #[error("service unavailable, try again")]
    ServiceUnavailable,
    /// A resource limit was reached.
    #[error("out of resources")]
    OutOfResources,
}

impl LoginStatus {
    /// The response text for this status. Section 13.8: a redirection has an address without a
    /// portal group tag.
    pub(super) fn text(self) -> Vec<u8> {
        let mut out = Vec::new();
        if let Self::Moved(address) = self {
            text::put(&mut out, "TargetAddress", &address.to_string());
        }
        out
    }

    /// Status-Class in the high byte, Status-Detail in the low byte.
    pub fn code(self) -> u16 {
        match self {
            Self::Success => 0x0000,
            Self::Moved(_) => 0x0101,
            Self::InitiatorError => 0x0200,
            Self::AuthenticationFailed => 0x0201,
            Self::Forbidden => 0x0202,
            Self::NotFound => 0x0203,
            Self::UnsupportedVersion => 0x0205,
            Self::MissingParameter => 0x0207,
            Self::SessionType => 0x0209,
            Self::NoSession => 0x020a,
            Self::InvalidDuringLogin => 0x020b,
            Self::ServiceUnavailable => 0x0301,
            Self::OutOfResources => 0x0302,
        }
    }
}
