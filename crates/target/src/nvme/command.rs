//! Submission and completion queue entries (Base, "Submission Queue Entry" and "Completion Queue Entry").

use bytes::Bytes;

use super::wire::{le16, le32, le64};

pub(crate) const COMMAND_LEN: usize = 64;
pub(super) const ALL_NAMESPACES: u32 = u32::MAX;
const FABRICS: u8 = 0x7f;

/// The types of Fabrics commands (Base, "Fabrics Command Set").
pub(crate) mod fabrics {
    pub(crate) const PROPERTY_SET: u8 = 0;
    pub(crate) const CONNECT: u8 = 1;
    pub(crate) const PROPERTY_GET: u8 = 4;
    pub(crate) const AUTHENTICATION_SEND: u8 = 5;
    pub(crate) const AUTHENTICATION_RECEIVE: u8 = 6;
}

/// A submission queue entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Command(pub(super) [u8; COMMAND_LEN]);

impl Command {
    pub(super) fn opcode(&self) -> u8 {
        self.0[0]
    }

    pub(crate) fn fabrics_type(&self) -> Option<u8> {
        (self.opcode() == FABRICS).then_some(self.0[4])
    }

    pub(super) fn is_fused(&self) -> bool {
        self.0[1] & 0b11 != 0
    }

    pub(super) fn id(&self) -> u16 {
        le16(&self.0, 2)
    }

    pub(super) fn namespace(&self) -> u32 {
        le32(&self.0, 4)
    }

    pub(super) fn dword(&self, index: usize) -> u32 {
        le32(&self.0, 4 * index)
    }

    /// Dwords `index` and `index + 1`.
    pub(super) fn qword(&self, index: usize) -> u64 {
        le64(&self.0, 4 * index)
    }

    /// The type and subtype of the SGL descriptor, and its address.
    pub(super) fn sgl(&self) -> (u8, u64) {
        (self.0[39], self.qword(6))
    }

    /// The length of the SGL descriptor, in bytes.
    pub(super) fn data_len(&self) -> usize {
        self.dword(8) as usize
    }

    /// The lowest bit of an opcode marks a transfer to the controller.
    pub(super) fn sends_data(&self) -> bool {
        self.fabrics_type().unwrap_or(self.opcode()) & 1 == 1
    }

    pub(super) fn expect_data_len(&self, bytes: u64) -> Result<(), Status> {
        if self.data_len() as u64 == bytes { Ok(()) } else { Err(Status::SGL_LENGTH) }
    }
}

/// Do Not Retry, the status code type, and the status code (Base, "Status Field Definition").
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Status(pub(super) u16);

const DO_NOT_RETRY: u16 = 0x4000;

impl Status {
    pub(crate) const INVALID_OPCODE: Self = Self(DO_NOT_RETRY | 0x01);
    pub(crate) const INVALID_FIELD: Self = Self(DO_NOT_RETRY | 0x02);
    pub(crate) const INTERNAL: Self = Self(0x06);
    pub(crate) const INVALID_NAMESPACE: Self = Self(DO_NOT_RETRY | 0x0b);
    pub(crate) const SEQUENCE_ERROR: Self = Self(DO_NOT_RETRY | 0x0c);
    pub(crate) const SGL_LENGTH: Self = Self(DO_NOT_RETRY | 0x0f);
    pub(crate) const SGL_TYPE: Self = Self(DO_NOT_RETRY | 0x11);
    pub(crate) const SGL_OFFSET: Self = Self(DO_NOT_RETRY | 0x16);
    pub(crate) const WRITE_PROTECTED: Self = Self(DO_NOT_RETRY | 0x20);
    pub(crate) const TRANSIENT_TRANSPORT_ERROR: Self = Self(0x22);
    pub(crate) const OUT_OF_RANGE: Self = Self(DO_NOT_RETRY | 0x80);
    pub(crate) const CAPACITY_EXCEEDED: Self = Self(DO_NOT_RETRY | 0x81);
    pub(crate) const NOT_READY: Self = Self(0x82);
    pub(crate) const EVENT_REQUEST_LIMIT: Self = Self(DO_NOT_RETRY | 0x105);
    pub(crate) const INVALID_LOG_PAGE: Self = Self(DO_NOT_RETRY | 0x109);
    pub(crate) const NOT_SAVEABLE: Self = Self(DO_NOT_RETRY | 0x10d);
    pub(crate) const INCOMPATIBLE_FORMAT: Self = Self(DO_NOT_RETRY | 0x180);
    pub(crate) const CONTROLLER_BUSY: Self = Self(0x181);
    /// Retryable, because the connection may have reached the wrong target. After Do Not Retry,
    /// Linux stops reconnecting and removes the disk.
    pub(crate) const INVALID_PARAMETERS: Self = Self(0x182);
    /// Retryable too: once a fenced host's disk is removed, its device number can pass to another volume.
    pub(crate) const INVALID_HOST: Self = Self(0x184);
    pub(crate) const AUTHENTICATION_REQUIRED: Self = Self(DO_NOT_RETRY | 0x191);
    pub(crate) const UNRECOVERED_READ: Self = Self(DO_NOT_RETRY | 0x281);
    pub(crate) const COMPARE_FAILURE: Self = Self(DO_NOT_RETRY | 0x285);
    pub(crate) const PATH_ERROR: Self = Self(0x300);
    pub(crate) const INACCESSIBLE: Self = Self(0x302);
}

/// The outcome of a command. The default is success.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Completion {
    pub(crate) status: Status,
    /// Dwords 0 and 1 of the completion queue entry.
    pub(super) result: u64,
    pub(super) data: Bytes,
}

impl Completion {
    pub(super) fn result(result: impl Into<u64>) -> Self {
        Self { result: result.into(), ..Self::default() }
    }

    pub(super) fn data(data: impl Into<Bytes>) -> Self {
        Self { data: data.into(), ..Self::default() }
    }
}

impl From<Status> for Completion {
    fn from(status: Status) -> Self {
        Self { status, ..Self::default() }
    }
}
