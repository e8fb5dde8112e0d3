//! Relayed PDUs and their data digests (RFC 7143 sections 11.2 and 13.1).
//!
//! ```text
//! BHS 48 | AHS 4*n | header digest 4? | data segment | padding 0..3 | data digest 4?
//! '-------------- head --------------' '----------- body ----------'
//! ```
//! A data digest is present if it was negotiated and the data segment is not empty. It covers the padding.

use std::convert::Infallible;
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, ensure};
use crc_fast::{CrcAlgorithm, checksum};

const BHS: usize = 48;

/// CRC32C in wire order, least significant byte first.
pub(super) fn crc32c(data: &[u8]) -> [u8; 4] {
    (checksum(CrcAlgorithm::Crc32Iscsi, data) as u32).to_le_bytes()
}

/// A PDU without its data digest.
pub(super) struct Pdu {
    head: Vec<u8>,
    body: Vec<u8>,
}

impl Pdu {
    /// Reads a PDU, leaving any data digest unread.
    pub(super) fn read(from: &mut impl Read, header_digest: bool) -> io::Result<Self> {
        let mut head = vec![0; BHS];
        from.read_exact(&mut head)?;
        let additional = 4 * usize::from(head[4]);
        head.resize(BHS + additional + if header_digest { 4 } else { 0 }, 0);
        from.read_exact(&mut head[BHS..])?;
        let mut pdu = Self { head, body: Vec::new() };
        pdu.body.resize(pdu.data_len().next_multiple_of(4), 0);
        from.read_exact(&mut pdu.body)?;
        Ok(pdu)
    }

    /// A byte of the basic header.
    pub(super) fn header(&self, at: usize) -> u8 {
        self.head[at]
    }

    fn data_len(&self) -> usize {
        let [high, middle, low] = [5, 6, 7].map(|at| usize::from(self.head[at]));
        high << 16 | middle << 8 | low
    }

    /// The data segment.
    pub(super) fn data(&self) -> &[u8] {
        &self.body[..self.data_len()]
    }

    /// Replaces the data segment. Valid only during login, because it would invalidate a header digest.
    pub(super) fn set_data(&mut self, data: Vec<u8>) {
        self.head[5..8].copy_from_slice(&(data.len() as u32).to_be_bytes()[1..]);
        self.body = data;
        self.body.resize(self.body.len().next_multiple_of(4), 0);
    }

    /// The wire encoding.
    pub(super) fn bytes(&self) -> Vec<u8> {
        [&self.head[..], &self.body].concat()
    }
}

/// Forwards PDUs and adds their data digests, until one side closes.
pub(super) fn add_digests(
    mut from: impl Read,
    mut to: impl Write,
    header_digest: bool,
    count: &AtomicU64,
) -> io::Result<Infallible> {
    loop {
        let pdu = Pdu::read(&mut from, header_digest)?;
        let mut bytes = pdu.bytes();
        if !pdu.body.is_empty() {
            bytes.extend(crc32c(&pdu.body));
            count.fetch_add(1, Ordering::Relaxed);
        }
        to.write_all(&bytes)?;
    }
}

/// Forwards PDUs after verifying and removing their data digests, until one side closes or a digest is wrong.
pub(super) fn strip_digests(
    mut from: impl Read,
    mut to: impl Write,
    header_digest: bool,
    count: &AtomicU64,
) -> Result<Infallible> {
    loop {
        let pdu = Pdu::read(&mut from, header_digest)?;
        if !pdu.body.is_empty() {
            let mut digest = [0; 4];
            from.read_exact(&mut digest)?;
            let (opcode, len, right) = (pdu.header(0) & 0x3f, pdu.data_len(), crc32c(&pdu.body));
            ensure!(
                digest == right,
                "the target sent a PDU {opcode:#04x} with {len} bytes of data and the digest {digest:02x?}, not {right:02x?}"
            );
            count.fetch_add(1, Ordering::Relaxed);
        }
        to.write_all(&pdu.bytes())?;
    }
}
