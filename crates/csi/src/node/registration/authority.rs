//! Makes the kubelet's registration requests acceptable to the HTTP/2 server.
//!
//! The kubelet's plugin manager sends the socket's path as `:authority`. That is not a valid host,
//! so the h2 crate resets the stream. This relay replaces the value before h2 sees it.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};

// RFC 9113, sections 3.4, 4.1, 4.2 and 6.2.
const PREFACE_BYTES: usize = 24;
const MAX_FRAME_BYTES: usize = 16384;
const HEADERS: u8 = 0x1;
const PADDED_OR_PRIORITY: u8 = 0x28;

/// Index of `:authority` in HPACK's static table.
const AUTHORITY: usize = 1;
/// An HPACK string of one character. It is no longer than the value it replaces, so the server's
/// dynamic table never evicts an entry that the client still refers to.
const REPLACEMENT: [u8; 2] = [1, b'k'];

/// Returns the server's end of the connection. The relay ends when either side closes.
pub(super) fn relay(client: impl AsyncRead + AsyncWrite + Send + 'static) -> DuplexStream {
    let (near, far) = tokio::io::duplex(MAX_FRAME_BYTES);
    tokio::spawn(async move {
        let (requests, mut to_client) = tokio::io::split(client);
        let (mut responses, to_server) = tokio::io::split(near);
        tokio::select! {
            _ = forward(requests, to_server) => {}
            _ = tokio::io::copy(&mut responses, &mut to_client) => {}
        }
    });
    far
}

async fn forward(mut client: impl AsyncRead + Unpin, mut server: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut preface = [0; PREFACE_BYTES];
    client.read_exact(&mut preface).await?;
    server.write_all(&preface).await?;
    loop {
        let mut header = [0; 9];
        client.read_exact(&mut header).await?;
        let [high, middle, low, kind, flags, ..] = header;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        if length > MAX_FRAME_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut payload = vec![0; length];
        client.read_exact(&mut payload).await?;
        if kind == HEADERS && flags & PADDED_OR_PRIORITY == 0 {
            payload = replace_authority(&payload).unwrap_or(payload);
            header[..3].copy_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
        }
        server.write_all(&[&header[..], &payload].concat()).await?;
    }
}

/// `None` if the header block has no literal authority (RFC 7541, section 6).
fn replace_authority(block: &[u8]) -> Option<Vec<u8>> {
    let mut rest = block;
    loop {
        let (prefix_bits, literal) = match rest.first()? {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = integer(&mut rest, prefix_bits)?;
        if !literal {
            continue;
        }
        if index == 0 {
            string(&mut rest)?;
        }
        let before = &block[..block.len() - rest.len()];
        if !string(&mut rest)?.is_empty() && index == AUTHORITY {
            return Some([before, &REPLACEMENT, rest].concat());
        }
    }
}

/// RFC 7541, section 5.1.
fn integer(input: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let limit = (1 << prefix_bits) - 1;
    let mut value = usize::from(*input.split_off_first()?) & limit;
    if value < limit {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *input.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// RFC 7541, section 5.2. Huffman-coded strings are returned undecoded.
fn string<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = integer(input, 7)?;
    input.split_off(..length)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::node::tests::seeded())]
        #[test]
        fn only_the_authority_changes(value in vec(any::<u8>(), 1..250), after in vec(any::<u8>(), 0..20)) {
            // A table size update, an indexed field, a path, a field with a new name, and the authority's index.
            let before = b"\x3f\xe1\x1f\x83\x45\x02/A\x00\x01A\x01A\x41".as_slice();
            let length = value.len() as u8;
            let length = if length < 127 { vec![0x80 | length] } else { vec![0xff, length - 127] };
            let replaced = replace_authority(&[before, &length, &value, &after].concat());
            prop_assert_eq!(replaced, Some([before, &REPLACEMENT, &after].concat()));
        }

        #[test]
        fn no_block_grows(block in vec(prop_oneof![0..4u8, any::<u8>()], 0..64)) {
            prop_assert!(replace_authority(&block).is_none_or(|replaced| replaced.len() <= block.len()));
        }
    }
}
