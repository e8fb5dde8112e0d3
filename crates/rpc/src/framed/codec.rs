//! Converts between messages and bytes. No I/O.
//!
//! ```text
//! kind 1 | payload count 4 | header bytes 4 | payload bytes 4 | count x length 4 | header | payloads
//! ```
//! Numbers are little-endian. The header is the protobuf message without its payloads, or the text of
//! an error. A ping is empty.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::buf::Limit;
use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::Message;
use crate::MAX_MESSAGE;

const MESSAGE: u8 = 0;
const PING: u8 = 1;
const ERROR: u8 = 2;
const PREFIX: usize = 13;

/// Payloads of at least this size are read directly into aligned memory. Smaller ones are copied out
/// of the read buffer, so that a log entry does not keep that buffer alive.
const LARGE: usize = 32 << 10;
const ALIGN: usize = ballast_api::BLOCK_SIZE;
const READ_BYTES: usize = 64 << 10;
/// The read size after a large frame. Another is likely, and any payload read with its header is copied.
const HEADER_READ_BYTES: usize = 1 << 10;
/// Headers are stored together in allocations of this size.
const HEADER_BYTES: usize = 1 << 10;

/// Why a stream cannot be read further.
#[derive(Debug, thiserror::Error)]
pub(super) enum FrameError {
    #[error("a frame of {0} bytes exceeds the limit of {MAX_MESSAGE}")]
    TooLong(u64),
    #[error("unknown frame kind {0}")]
    Kind(u8),
    #[error("the payloads of a frame do not match its message")]
    Payloads,
    #[error("malformed message: {0}")]
    Message(#[from] prost::DecodeError),
    #[error("{0}")]
    Remote(String),
}

/// Encoded frames that have not been written to the socket yet.
#[derive(Default)]
pub(super) struct Encoder {
    chunks: VecDeque<Bytes>,
    /// Headers after the last chunk. Consecutive small frames become one chunk.
    headers: BytesMut,
    payloads: Vec<Bytes>,
    len: usize,
}

impl Encoder {
    pub(super) fn raw(&mut self, bytes: &[u8]) {
        self.headers.put_slice(bytes);
        self.len += bytes.len();
    }

    pub(super) fn message(&mut self, mut message: impl Message) {
        let mut payloads = std::mem::take(&mut self.payloads);
        message.payloads(|payload| payloads.push(std::mem::take(payload)));
        self.prefix(MESSAGE, message.encoded_len(), &payloads);
        message.encode_raw(&mut self.headers);
        for payload in payloads.drain(..).filter(|payload| !payload.is_empty()) {
            self.seal();
            self.chunks.push_back(payload);
        }
        self.payloads = payloads;
    }

    pub(super) fn ping(&mut self) {
        self.prefix(PING, 0, &[]);
    }

    pub(super) fn error(&mut self, text: &str) {
        self.prefix(ERROR, text.len(), &[]);
        self.headers.put_slice(text.as_bytes());
    }

    fn prefix(&mut self, kind: u8, header: usize, payloads: &[Bytes]) {
        let total = payloads.iter().map(Bytes::len).sum();
        let head = PREFIX + 4 * payloads.len() + header;
        reserve_header(&mut self.headers, head);
        self.headers.put_u8(kind);
        for number in [payloads.len(), header, total].into_iter().chain(payloads.iter().map(Bytes::len)) {
            // On overflow, the receiver rejects the frame as too long.
            self.headers.put_u32_le(u32::try_from(number).unwrap_or(u32::MAX));
        }
        self.len += head + total;
    }

    fn seal(&mut self) {
        if !self.headers.is_empty() {
            self.chunks.push_back(self.headers.split().freeze());
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Fills `slices` with the first bytes, and returns how many it used.
    pub(super) fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let chunks = self.chunks.iter().map(|chunk| &chunk[..]).chain([&self.headers[..]]);
        slices.iter_mut().zip(chunks).map(|(slice, chunk)| *slice = IoSlice::new(chunk)).count()
    }

    /// Drops bytes that were sent.
    pub(super) fn advance(&mut self, mut bytes: usize) {
        self.len -= bytes;
        while let Some(first) = self.chunks.front_mut() {
            if bytes < first.len() {
                return first.advance(bytes);
            }
            bytes -= first.len();
            self.chunks.pop_front();
        }
        self.headers.advance(bytes);
    }
}

fn reserve_header(headers: &mut BytesMut, bytes: usize) {
    if headers.capacity() - headers.len() < bytes {
        headers.reserve(bytes.max(HEADER_BYTES));
    }
}

/// A frame whose payloads are still arriving.
struct Partial {
    /// The lengths and the header.
    head: Bytes,
    count: usize,
    payload: BytesMut,
    total: usize,
}

#[derive(Default)]
pub(super) struct Decoder {
    buffer: BytesMut,
    /// Headers are copied here, because a message's fields keep their memory alive.
    headers: BytesMut,
    partial: Option<Partial>,
    after_large: bool,
}

impl Decoder {
    /// The buffer for the next read, after [`Self::next`] has returned `None`.
    pub(super) fn space(&mut self) -> Limit<&mut BytesMut> {
        if let Some(partial) = &mut self.partial {
            let missing = partial.total - partial.payload.len();
            return (&mut partial.payload).limit(missing);
        }
        let bytes = if std::mem::take(&mut self.after_large) { HEADER_READ_BYTES } else { READ_BYTES };
        self.buffer.reserve(bytes);
        (&mut self.buffer).limit(bytes)
    }

    /// Whether the stream may end here.
    pub(super) fn is_between_frames(&self) -> bool {
        self.buffer.is_empty() && self.partial.is_none()
    }

    /// The next message, or `None` if more bytes are needed.
    pub(super) fn next<M: Message>(&mut self) -> Result<Option<M>, FrameError> {
        loop {
            if self.partial.is_some() {
                let complete = self.partial.take_if(|partial| partial.payload.len() == partial.total);
                return complete.map(decode).transpose();
            }
            let Some(mut prefix) = self.buffer.get(..PREFIX) else { return Ok(None) };
            let kind = prefix.get_u8();
            let [count, header, total] = [(); 3].map(|()| u64::from(prefix.get_u32_le()));
            let size = 4 * count + header + total;
            if size > MAX_MESSAGE as u64 {
                return Err(FrameError::TooLong(size));
            }
            let (count, head, total) = (count as usize, (size - total) as usize, total as usize);
            let is_large = kind == MESSAGE && total >= LARGE;
            if self.buffer.len() < PREFIX + head + if is_large { 0 } else { total } {
                return Ok(None);
            }
            reserve_header(&mut self.headers, head);
            self.headers.put_slice(&self.buffer[PREFIX..PREFIX + head]);
            self.buffer.advance(PREFIX + head);
            let head = self.headers.split().freeze();
            let mut payload = if is_large { aligned(total) } else { BytesMut::with_capacity(total) };
            payload.put((&mut self.buffer).take(total));
            self.after_large = is_large;
            match kind {
                MESSAGE => self.partial = Some(Partial { head, count, payload, total }),
                PING => {}
                ERROR => return Err(FrameError::Remote(String::from_utf8_lossy(&head).into_owned())),
                _ => return Err(FrameError::Kind(kind)),
            }
        }
    }
}

/// An empty buffer that starts on a block boundary.
fn aligned(capacity: usize) -> BytesMut {
    let mut buffer = BytesMut::with_capacity(capacity + ALIGN);
    let padding = buffer.as_ptr().addr().wrapping_neg() % ALIGN;
    buffer.resize(padding, 0);
    buffer.advance(padding);
    buffer
}

fn decode<M: Message>(Partial { mut head, count, payload, .. }: Partial) -> Result<M, FrameError> {
    let (mut lengths, mut rest, mut fits) = (head.split_to(4 * count), payload.freeze(), true);
    let mut message = M::decode(head)?;
    message.payloads(|field| match lengths.try_get_u32_le().map(|length| length as usize) {
        Ok(length) if length <= rest.len() => *field = rest.split_to(length),
        _ => fits = false,
    });
    if fits && lengths.is_empty() && rest.is_empty() { Ok(message) } else { Err(FrameError::Payloads) }
}
