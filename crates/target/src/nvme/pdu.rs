//! Conversion between a byte stream and PDUs (TCP, "Protocol Data Unit").
//!
//! ```text
//! type, flags, HLEN, PDO, PLEN | rest of the header | header digest? | padding | data | data digest?
//! ```

use bytes::{Buf as _, Bytes, BytesMut};

use super::command::{COMMAND_LEN, Command, Completion};
use super::limits::{MAX_ADMIN_IN_CAPSULE, MAX_ADMIN_TRANSFER, MAX_IN_CAPSULE, MAX_TRANSFER};
use super::wire::{le16, le32, put};
use crate::iscsi::digest::{Digests, crc32c};

const IC_REQUEST: u8 = 0;
const IC_RESPONSE: u8 = 1;
const HOST_TERMINATE: u8 = 2;
const CONTROLLER_TERMINATE: u8 = 3;
const COMMAND: u8 = 4;
const RESPONSE: u8 = 5;
const HOST_DATA: u8 = 6;
const CONTROLLER_DATA: u8 = 7;
const R2T: u8 = 9;

const HEADER_DIGEST: u8 = 1;
const DATA_DIGEST: u8 = 2;
const LAST_PDU: u8 = 4;

const COMMON_LEN: usize = 8;
const IC_LEN: usize = 128;
/// The header length of every PDU but a command and those that initialize the connection.
const HEADER_LEN: usize = 24;
const DIGEST_LEN: usize = 4;

const IO_READ_BUFFER: usize = 256 << 10;
const ADMIN_READ_BUFFER: usize = 16 << 10;
/// With less free space than this, a new read buffer is allocated.
const MIN_FREE_SPACE: usize = 8 << 10;

/// An error after which the connection closes (TCP, "Transport Error Handling").
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FatalError {
    #[error("invalid field at byte {0} of an NVMe/TCP header")]
    Field(u8),
    #[error("a PDU is out of sequence, or the queue is full")]
    Sequence,
    #[error("header digest mismatch")]
    HeaderDigest,
    #[error("data outside the requested range")]
    OutOfRange,
    #[error("a PDU carries more data than the limit")]
    TooLong,
    #[error("unsupported parameter at byte {0} of the connection request")]
    Unsupported(u8),
    #[error("the host terminated the connection")]
    Terminated,
}

/// The parameters that a host requests for a connection. All are granted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Format {
    pub(super) digests: Digests,
    /// The host's data alignment, in dwords less one.
    hpda: u8,
}

/// The data of a PDU.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Payload {
    pub(super) bytes: Bytes,
    /// False if the data digest did not match.
    pub(super) is_intact: bool,
}

/// A PDU from the host.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Pdu {
    Initialize,
    Command(Command, Payload),
    Data { command: u16, tag: u16, offset: usize, payload: Payload },
}

/// Splits a byte stream into PDUs. It holds at most one read buffer and one PDU.
#[derive(Default)]
pub(super) struct Deframer {
    buffer: BytesMut,
    /// The bytes that the first PDU lacks; 0 until its header has been checked.
    missing: usize,
    /// `None` until the connection is initialized.
    format: Option<Format>,
    is_io: bool,
    /// The start of the PDU that was looked at last.
    last_header: [u8; HEADER_LEN],
}

impl Deframer {
    pub(super) fn format(&self) -> Format {
        self.format.unwrap_or_default()
    }

    pub(super) fn last_header(&self) -> [u8; HEADER_LEN] {
        self.last_header
    }

    /// Raises the limits to those of an I/O queue.
    pub(super) fn allow_io(&mut self) {
        self.is_io = true;
    }

    pub(super) fn max_transfer(&self) -> usize {
        if self.is_io { MAX_TRANSFER } else { MAX_ADMIN_TRANSFER }
    }

    /// The buffer to append to. It has free capacity.
    pub(super) fn space(&mut self) -> &mut BytesMut {
        let needed = if self.missing > 0 { self.missing } else { MIN_FREE_SPACE };
        if self.buffer.capacity() - self.buffer.len() < needed {
            self.buffer.reserve(needed.max(if self.is_io { IO_READ_BUFFER } else { ADMIN_READ_BUFFER }));
        }
        &mut self.buffer
    }

    /// The next complete PDU, or `None` if more bytes are needed.
    pub(super) fn next_pdu(&mut self) -> Result<Option<Pdu>, FatalError> {
        let known = self.buffer.len().min(HEADER_LEN);
        put(&mut self.last_header, 0, &self.buffer[..known]);
        let Some((start, len)) = self.check_header()? else { return Ok(None) };
        let total = le32(&self.buffer, 4) as usize;
        self.missing = total.saturating_sub(self.buffer.len());
        if self.missing > 0 {
            return Ok(None);
        }
        let mut header = [0; COMMON_LEN + COMMAND_LEN];
        let kept = start.min(header.len());
        put(&mut header, 0, &self.buffer[..kept]);
        self.buffer.advance(start);
        // An empty slice would keep the whole read buffer alive.
        let bytes = if len == 0 { Bytes::new() } else { self.buffer.split_to(len).freeze() };
        let digest = &self.buffer[..total - start - len];
        let payload = Payload { is_intact: digest.is_empty() || digest == crc32c(&bytes), bytes };
        self.buffer.advance(total - start - len);
        match header {
            [IC_REQUEST, ..] => self.initialize(&header),
            [COMMAND, _, _, _, _, _, _, _, entry @ ..] => Ok(Pdu::Command(Command(entry), payload)),
            _ if len == 0 || le32(&header, 16) as usize != len => Err(FatalError::Field(16)),
            _ => {
                let offset = le32(&header, 12) as usize;
                Ok(Pdu::Data { command: le16(&header, 8), tag: le16(&header, 10), offset, payload })
            }
        }
        .map(Some)
    }

    /// Returns the offset and length of the first PDU's data, once its header is complete.
    fn check_header(&self) -> Result<Option<(usize, usize)>, FatalError> {
        let Some(&[kind, flags, hlen, pdo, ..]) = self.buffer.first_chunk::<COMMON_LEN>() else { return Ok(None) };
        let (header_len, max_data) = match (kind, self.format) {
            (IC_REQUEST, None) => (IC_LEN, 0),
            (COMMAND, Some(_)) if self.is_io => (COMMON_LEN + COMMAND_LEN, MAX_IN_CAPSULE),
            (COMMAND, Some(_)) => (COMMON_LEN + COMMAND_LEN, MAX_ADMIN_IN_CAPSULE),
            (HOST_DATA, Some(_)) => (HEADER_LEN, self.max_transfer()),
            (IC_REQUEST | COMMAND | HOST_DATA, _) => return Err(FatalError::Sequence),
            (HOST_TERMINATE, _) => return Err(FatalError::Terminated),
            _ => return Err(FatalError::Field(0)),
        };
        if usize::from(hlen) != header_len {
            return Err(FatalError::Field(2));
        }
        let digests = self.format().digests;
        if (flags & HEADER_DIGEST != 0) != digests.header {
            return Err(FatalError::Field(1));
        }
        let end = header_len + digest_len(digests.header);
        let Some(header) = self.buffer.get(..end) else { return Ok(None) };
        if digests.header && crc32c(&header[..header_len]) != header[header_len..] {
            return Err(FatalError::HeaderDigest);
        }
        let (start, total) = (usize::from(pdo), le32(header, 4) as usize);
        if total == end {
            return Ok(Some((end, 0)));
        }
        match total.checked_sub(start + digest_len(digests.data)) {
            _ if (flags & DATA_DIGEST != 0) != digests.data => Err(FatalError::Field(1)),
            _ if start < end => Err(FatalError::Field(3)),
            None => Err(FatalError::Field(4)),
            Some(len) if len > max_data => Err(FatalError::TooLong),
            Some(len) => Ok(Some((start, len))),
        }
    }

    /// TCP, "Initialize Connection Request PDU".
    fn initialize(&mut self, header: &[u8]) -> Result<Pdu, FatalError> {
        let (version, hpda, digests) = (le16(header, 8), header[10], header[11]);
        if version != 0 {
            return Err(FatalError::Unsupported(8));
        }
        if hpda > 31 {
            return Err(FatalError::Field(10));
        }
        let digests = Digests { header: digests & HEADER_DIGEST != 0, data: digests & DATA_DIGEST != 0 };
        self.format = Some(Format { digests, hpda });
        Ok(Pdu::Initialize)
    }
}

fn digest_len(is_enabled: bool) -> usize {
    if is_enabled { DIGEST_LEN } else { 0 }
}

impl Format {
    fn digest_flags(self) -> u8 {
        (u8::from(self.digests.header) * HEADER_DIGEST) | (u8::from(self.digests.data) * DATA_DIGEST)
    }

    /// Adds the common fields and the digest to a header. Returns its length with the padding.
    fn seal(self, header: &mut [u8], kind: u8, data_len: usize) -> usize {
        let mut len = HEADER_LEN + digest_len(self.digests.header);
        let (flags, pdo, total) = if data_len == 0 {
            (self.digest_flags() & HEADER_DIGEST, 0, len)
        } else {
            len = len.next_multiple_of(4 * (usize::from(self.hpda) + 1));
            (self.digest_flags() | LAST_PDU, len, len + data_len + digest_len(self.digests.data))
        };
        put(header, 0, [kind, flags, HEADER_LEN as u8, pdo as u8]);
        put(header, 4, (total as u32).to_le_bytes());
        if self.digests.header {
            let digest = crc32c(&header[..HEADER_LEN]);
            put(header, HEADER_LEN, digest);
        }
        len
    }
}

/// Bytes for the host: one PDU, or a command's data followed by its response.
pub(crate) struct Output {
    head: [u8; IC_LEN],
    head_len: usize,
    data: Bytes,
    tail: [u8; DIGEST_LEN + HEADER_LEN + DIGEST_LEN],
    tail_len: usize,
}

impl Output {
    fn new() -> Self {
        Self { head: [0; _], head_len: 0, data: Bytes::new(), tail: [0; _], tail_len: 0 }
    }

    pub(crate) fn pieces(&self) -> [&[u8]; 3] {
        [&self.head[..self.head_len], &self.data, &self.tail[..self.tail_len]]
    }

    /// TCP, "Initialize Connection Response PDU".
    pub(super) fn initialized(format: Format) -> Self {
        let mut out = Self { head_len: IC_LEN, ..Self::new() };
        put(&mut out.head, 0, [IC_RESPONSE, 0, IC_LEN as u8, 0, IC_LEN as u8]);
        out.head[11] = format.digest_flags();
        put(&mut out.head, 12, (MAX_TRANSFER as u32).to_le_bytes());
        out
    }

    /// TCP, "Controller to Host Terminate Connection Request PDU". It has no digests.
    ///
    /// Its data is the start of the faulty PDU. SPDK rejects a request without any.
    pub(super) fn terminate(error: FatalError, faulty: [u8; HEADER_LEN]) -> Option<Self> {
        let (status, field) = match error {
            FatalError::Field(at) => (1, at),
            FatalError::Sequence => (2, 0),
            FatalError::HeaderDigest => (3, 0),
            FatalError::OutOfRange => (4, 0),
            FatalError::TooLong => (5, 0),
            FatalError::Unsupported(at) => (6, at),
            FatalError::Terminated => return None,
        };
        let mut out = Self::new();
        put(&mut out.head, 8, [status, 0, field]);
        put(&mut out.head, 0, [CONTROLLER_TERMINATE, 0, HEADER_LEN as u8, 0, 2 * HEADER_LEN as u8]);
        put(&mut out.head, HEADER_LEN, faulty);
        out.head_len = 2 * HEADER_LEN;
        Some(out)
    }

    /// TCP, "Ready to Transfer PDU". It requests all of a command's data.
    pub(super) fn ready_to_transfer(format: Format, command: u16, tag: u16, len: usize) -> Self {
        let mut out = Self::new();
        put(&mut out.head, 8, command.to_le_bytes());
        put(&mut out.head, 10, tag.to_le_bytes());
        put(&mut out.head, 16, (len as u32).to_le_bytes());
        out.head_len = format.seal(&mut out.head, R2T, 0);
        out
    }

    /// TCP, "Controller To Host Data Transfer PDU" and "Response Capsule PDU".
    pub(super) fn response(format: Format, queue: u16, head: u16, command: u16, completion: Completion) -> Self {
        let mut out = Self { data: completion.data, ..Self::new() };
        if !out.data.is_empty() {
            put(&mut out.head, 8, command.to_le_bytes());
            put(&mut out.head, 16, (out.data.len() as u32).to_le_bytes());
            out.head_len = format.seal(&mut out.head, CONTROLLER_DATA, out.data.len());
            if format.digests.data {
                put(&mut out.tail, 0, crc32c(&out.data));
                out.tail_len = DIGEST_LEN;
            }
        }
        let capsule = &mut out.tail[out.tail_len..];
        put(capsule, 8, completion.result.to_le_bytes());
        put(capsule, 16, [head, queue, command, completion.status.0 << 1].map(u16::to_le_bytes).as_flattened());
        out.tail_len += format.seal(capsule, RESPONSE, 0);
        out
    }
}
