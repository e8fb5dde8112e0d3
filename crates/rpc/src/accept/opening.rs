//! Follows the first bytes of a connection until the client has made a request, without I/O.

/// The length of the HTTP/2 preface, and of a frame header (RFC 9113, sections 3.4 and 4.1).
const PREFACE: usize = 24;
const FRAME_HEADER: usize = 9;
const HEADERS: u8 = 0x1;

/// The stage that a client's connection has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Handshake,
    Anonymous,
    Trusted,
}

pub(super) enum Opening {
    /// HTTP/1: the handshake ends with the first response. No client is trusted.
    Http1,
    /// A gRPC port, before the first byte. Clients without a required certificate are not `authorized`.
    Rpc {
        authorized: bool,
    },
    /// A framed stream. The server responds only to a caller that it has authorized.
    Framed,
    /// HTTP/2, before the first request. The next frame header starts after `skip` bytes.
    Http2 {
        authorized: bool,
        has_preface: bool,
        skip: usize,
        header: Vec<u8>,
    },
    Done(Stage),
}

impl Opening {
    pub(super) fn stage(&self) -> Stage {
        match self {
            Self::Done(stage) => *stage,
            Self::Http2 { has_preface: true, .. } => Stage::Anonymous,
            _ => Stage::Handshake,
        }
    }

    pub(super) fn on_read(&mut self, mut bytes: &[u8]) {
        if let (Self::Rpc { authorized }, Some(first)) = (&*self, bytes.first()) {
            *self = match first {
                b'P' => Self::Http2 { authorized: *authorized, has_preface: false, skip: PREFACE, header: Vec::new() },
                _ => Self::Framed,
            };
        }
        while let Self::Http2 { authorized, has_preface, skip, header } = self {
            let skipped = bytes.len().min(*skip);
            *skip -= skipped;
            *has_preface |= *skip == 0;
            let taken = (bytes.len() - skipped).min(FRAME_HEADER - header.len());
            header.extend(&bytes[skipped..][..taken]);
            bytes = &bytes[skipped + taken..];
            let &[high, middle, low, kind, _, _, _, _, _] = header.as_slice() else { return };
            *skip = u32::from_be_bytes([0, high, middle, low]) as usize;
            header.clear();
            if kind == HEADERS {
                *self = Self::Done(if *authorized { Stage::Trusted } else { Stage::Anonymous });
            }
        }
    }

    pub(super) fn on_write(&mut self) {
        match self {
            Self::Http1 => *self = Self::Done(Stage::Anonymous),
            Self::Framed => *self = Self::Done(Stage::Trusted),
            _ => {}
        }
    }
}
