//! Conversion between a byte stream and PDUs, without I/O.
//!
//! ```text
//! BHS 48 | AHS 4*n | header digest 4? | data segment | padding 0..3 | data digest 4?
//! ```
//! The caller reads into [`Deframer::space`], then calls [`Deframer::next_pdu`] until it returns
//! `None`. One read can deliver many small PDUs, whose data segments are slices of the read buffer.
//! A data segment that does not fit in the rest of the read buffer gets its own buffer, and its
//! remaining bytes are read directly into that buffer.
//!
//! Memory use is bounded by one read buffer plus one PDU of MaxRecvDataSegmentLength.

use bytes::buf::Limit;
use bytes::{BufMut, Bytes, BytesMut};

use super::digest::{Digests, crc32c, crc32c_padded};
use super::pdu::{BHS_LEN, Bhs, OutPdu, Pdu, ahs_len, data_len, padding};

/// Size of the read buffer. One system call can fetch 62 writes of 4 KiB, or most of a large data
/// segment.
const READ_BUFFER: usize = 256 * 1024;
/// With less free space than this, a new read buffer is allocated to avoid many tiny reads.
const MIN_FREE_SPACE: usize = 8 * 1024;
/// Longest AHS list accepted, in bytes. A header can claim 1020; an extended CDB needs at most 260.
const MAX_AHS: usize = 512;

/// A loss of framing, after which the connection must be closed (RFC 7143 section 7.7: at error
/// recovery level 0, a header digest error ends the session).
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum FrameError {
    /// The header digest does not match.
    #[error("header digest mismatch; closing the connection so that the initiator reconnects")]
    HeaderDigest,
    /// A data segment is longer than the target's declared limit.
    #[error("data segment of {got} bytes, the limit declared in login is {limit}; the connection is closed")]
    TooLong {
        /// DataSegmentLength from the header.
        got: usize,
        /// MaxRecvDataSegmentLength.
        limit: usize,
    },
    /// More additional header segments than any known PDU has.
    #[error("additional header segments of {0} bytes, at most 512 are supported; the connection is closed")]
    AhsTooLong(usize),
}

/// A PDU whose data segment is being read into its own buffer.
struct Partial {
    bhs: Bhs,
    ahs: Bytes,
    body: BytesMut,
    body_len: usize,
}

/// Splits a byte stream into PDUs.
pub struct Deframer {
    buf: BytesMut,
    partial: Option<Partial>,
    digests: Digests,
    max_data: usize,
    /// The incomplete PDU fits in the rest of the read buffer.
    fits: bool,
}

impl Deframer {
    /// Creates a deframer for the login phase: no digests, and data segments of up to `max_data` bytes.
    pub fn new(max_data: usize) -> Self {
        Self { buf: BytesMut::new(), partial: None, digests: Digests::default(), max_data, fits: false }
    }

    /// Applies the negotiated parameters, starting with the next PDU, which is the first of the
    /// full feature phase.
    pub fn set_full_feature(&mut self, digests: Digests, max_data: usize) {
        self.digests = digests;
        self.max_data = max_data;
    }

    /// Buffer space for the next read; never empty.
    pub fn space(&mut self) -> Limit<&mut BytesMut> {
        if let Some(p) = &mut self.partial {
            let free = p.body_len - p.body.len();
            return (&mut p.body).limit(free);
        }
        if !self.fits && self.buf.capacity() - self.buf.len() < MIN_FREE_SPACE {
            self.buf.reserve(READ_BUFFER);
        }
        let free = self.buf.capacity() - self.buf.len();
        (&mut self.buf).limit(free)
    }

    /// Returns the next complete PDU, or `None` if more bytes are needed.
    pub fn next_pdu(&mut self) -> Result<Option<Pdu>, FrameError> {
        if let Some(p) = self.partial.take_if(|p| p.body.len() == p.body_len) {
            return Ok(Some(self.finish(p.bhs, p.ahs, p.body)));
        }
        self.fits = false;
        if self.partial.is_some() || self.buf.len() < BHS_LEN {
            return Ok(None);
        }
        let mut bhs = [0; BHS_LEN];
        bhs.copy_from_slice(&self.buf[..BHS_LEN]);
        let (ahs, data) = (ahs_len(&bhs), data_len(&bhs));
        let head = BHS_LEN + ahs + if self.digests.header { 4 } else { 0 };
        if ahs > MAX_AHS {
            return Err(FrameError::AhsTooLong(ahs));
        }
        if self.buf.len() < head {
            return Ok(None);
        }
        // Section 7.7: the digest is checked before any header field is trusted.
        if self.digests.header && crc32c(&self.buf[..BHS_LEN + ahs]) != self.buf[BHS_LEN + ahs..head] {
            return Err(FrameError::HeaderDigest);
        }
        if data > self.max_data {
            return Err(FrameError::TooLong { got: data, limit: self.max_data });
        }
        let digest = if self.digests.data && data > 0 { 4 } else { 0 };
        let body_len = data + padding(data) + digest;
        if self.buf.len() >= head + body_len {
            let mut front = self.buf.split_to(head + body_len);
            let ahs = if ahs == 0 { Bytes::new() } else { Bytes::copy_from_slice(&front[BHS_LEN..BHS_LEN + ahs]) };
            let body = front.split_off(head);
            return Ok(Some(self.finish(bhs, ahs, body)));
        }
        if self.buf.capacity() >= head + body_len {
            self.fits = true;
            return Ok(None);
        }
        let ahs = Bytes::copy_from_slice(&self.buf[BHS_LEN..BHS_LEN + ahs]);
        let mut body = BytesMut::with_capacity(body_len);
        body.extend_from_slice(&self.buf[head..]);
        self.buf.clear();
        self.partial = Some(Partial { bhs, ahs, body, body_len });
        Ok(None)
    }

    fn finish(&self, bhs: Bhs, ahs: Bytes, mut body: BytesMut) -> Pdu {
        let len = data_len(&bhs);
        let mut data_ok = true;
        if self.digests.data && len > 0 {
            let covered = len + padding(len);
            data_ok = crc32c(&body[..covered]) == body[covered..covered + 4];
        }
        body.truncate(len);
        Pdu { bhs, ahs, data: body.freeze(), data_ok }
    }
}

/// A PDU ready for the socket: header, shared data segment and trailer.
#[derive(Debug)]
pub struct WirePdu {
    head: [u8; BHS_LEN + 4],
    head_len: u8,
    tail_len: u8,
    tail: [u8; 8],
    data: Bytes,
}

impl WirePdu {
    /// Adds digests and padding.
    pub fn new(pdu: OutPdu, digests: Digests) -> Self {
        let mut head = [0; BHS_LEN + 4];
        head[..BHS_LEN].copy_from_slice(&pdu.bhs);
        let mut head_len = BHS_LEN;
        if digests.header {
            head[BHS_LEN..].copy_from_slice(&crc32c(&pdu.bhs));
            head_len += 4;
        }
        let pad = padding(pdu.data.len());
        let mut tail = [0; 8];
        let mut tail_len = pad;
        if digests.data && !pdu.data.is_empty() {
            tail[pad..pad + 4].copy_from_slice(&crc32c_padded(&pdu.data, pad));
            tail_len += 4;
        }
        Self { head, head_len: head_len as u8, tail_len: tail_len as u8, tail, data: pdu.data }
    }

    /// The three parts in wire order: header with digest, data, and padding with data digest.
    pub fn pieces(&self) -> [&[u8]; 3] {
        [&self.head[..usize::from(self.head_len)], &self.data, &self.tail[..usize::from(self.tail_len)]]
    }

    /// Bytes on the wire.
    pub fn len(&self) -> usize {
        usize::from(self.head_len) + self.data.len() + usize::from(self.tail_len)
    }

    /// Always false, because every PDU has a header.
    pub fn is_empty(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::iscsi::pdu::opcode;
    use proptest::prelude::*;

    fn wire(pdus: &[(u8, Vec<u8>)], digests: Digests) -> Vec<u8> {
        let mut out = Vec::new();
        for (op, data) in pdus {
            let mut bhs = [0; BHS_LEN];
            bhs[0] = op & 0x3f;
            let pdu = WirePdu::new(OutPdu::new(bhs, Bytes::from(data.clone())), digests);
            assert_eq!(pdu.len(), pdu.pieces().concat().len());
            out.extend(pdu.pieces().concat());
        }
        out
    }

    fn feed(d: &mut Deframer, mut bytes: &[u8], step: usize) -> Result<Vec<Pdu>, FrameError> {
        let mut got = Vec::new();
        while !bytes.is_empty() {
            let mut space = d.space();
            let n = bytes.len().min(step).min(space.remaining_mut());
            space.put_slice(&bytes[..n]);
            bytes = &bytes[n..];
            while let Some(pdu) = d.next_pdu()? {
                got.push(pdu);
            }
        }
        Ok(got)
    }

    proptest! {
        #[test]
        fn any_split_of_the_stream_yields_the_same_pdus(
            pdus in prop::collection::vec((any::<u8>(), prop::collection::vec(any::<u8>(), 0..9000)), 1..60),
            step in 1usize..70_000, header: bool, data: bool,
        ) {
            let digests = Digests { header, data };
            let mut d = Deframer::new(65536);
            d.set_full_feature(digests, 65536);
            let got = feed(&mut d, &wire(&pdus, digests), step).unwrap();
            prop_assert_eq!(got.len(), pdus.len());
            for (g, (op, data)) in got.iter().zip(&pdus) {
                prop_assert_eq!(g.bhs[0], op & 0x3f);
                prop_assert_eq!(&g.data[..], &data[..]);
                prop_assert!(g.data_ok);
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..5000), step in 1usize..600, header: bool) {
            let mut d = Deframer::new(4096);
            d.set_full_feature(Digests { header, data: true }, 4096);
            let _ = feed(&mut d, &bytes, step);
        }
    }

    #[test]
    fn large_data_segments_get_their_own_buffer() {
        let pdus = vec![(1, vec![7; 250_000]), (1, vec![8; 250_000]), (1, vec![9; 100])];
        let mut d = Deframer::new(262_144);
        let got = feed(&mut d, &wire(&pdus, Digests::default()), 100_000).unwrap();
        assert_eq!(got.iter().map(|p| p.data.len()).collect::<Vec<_>>(), [250_000, 250_000, 100]);
        assert!(got[1].data.iter().all(|b| *b == 8));
    }

    #[test]
    fn additional_header_segments_are_kept_and_covered_by_the_header_digest() {
        let mut bytes = vec![0; BHS_LEN];
        (bytes[4], bytes[7]) = (2, 3);
        bytes.extend(*b"8 bytes!");
        bytes.extend(crc32c(&bytes));
        bytes.extend(*b"abc\0");
        for wrong in [false, true] {
            let mut d = Deframer::new(100);
            d.set_full_feature(Digests { header: true, data: false }, 100);
            bytes[50] ^= u8::from(wrong);
            let got = feed(&mut d, &bytes, 7);
            if wrong {
                assert_eq!(got, Err(FrameError::HeaderDigest));
            } else {
                let pdus = got.unwrap();
                assert_eq!((&pdus[0].ahs[..], &pdus[0].data[..]), (&b"8 bytes!"[..], &b"abc"[..]));
            }
        }
    }

    #[test]
    fn header_and_data_digest_errors_are_distinguished() {
        let digests = Digests { header: true, data: true };
        let mut bytes = wire(&[(opcode::NOP_OUT, vec![1, 2, 3])], digests);
        let last = bytes.len() - 5; // in the padding
        bytes[last] ^= 1;
        let mut d = Deframer::new(100);
        d.set_full_feature(digests, 100);
        assert!(!feed(&mut d, &bytes, 10).unwrap()[0].data_ok);
        bytes[20] ^= 1;
        let mut d = Deframer::new(100);
        d.set_full_feature(digests, 100);
        assert_eq!(feed(&mut d, &bytes, 10), Err(FrameError::HeaderDigest));
    }

    #[test]
    fn oversized_data_and_header_segments_are_rejected() {
        let mut d = Deframer::new(100);
        let bytes = wire(&[(0, vec![0; 101])], Digests::default());
        assert_eq!(feed(&mut d, &bytes, 48), Err(FrameError::TooLong { got: 101, limit: 100 }));
        let mut bhs = [0; BHS_LEN];
        bhs[4] = 255;
        assert_eq!(feed(&mut Deframer::new(100), &bhs, 48), Err(FrameError::AhsTooLong(1020)));
    }
}
