//! Computes the digests of the tree in an archive, which shows that the archive holds all of a volume.
//!
//! `tar --compare` would miss absent files and extended attributes, and reads a file's holes 512 bytes at a time.
//! This reads only what `archive::create` writes: POSIX.1-2001 pax with GNU tar's sparse format 0.0.

use ballast_backup::Digest;
use ballast_backup::volume::BLOCK;
use bytes::Bytes;
use rustix::fs::FileType;
use tar::{EntryType, Header};

use super::digests::{Attributes, Body, Digests};
use super::error::Error;

const RECORD: u64 = 512;
/// Of one extended header. A sparse file needs about 60 bytes for each of its extents.
const MAX_EXTENDED: u64 = 256 << 20;

fn malformed() -> Error {
    Error::Differs(String::from("the archive is malformed"))
}

struct Input<F> {
    next: F,
    rest: Bytes,
}

impl<F: AsyncFnMut() -> Result<Option<Bytes>, Error>> Input<F> {
    /// Passes exactly `len` bytes in pieces, each with its position in them.
    async fn read(&mut self, len: u64, mut visit: impl FnMut(u64, &[u8])) -> Result<(), Error> {
        let mut done = 0;
        while done < len {
            if self.rest.is_empty() {
                self.rest = (self.next)().await?.ok_or_else(malformed)?;
            }
            let piece = self.rest.split_to((len - done).min(self.rest.len() as u64) as usize);
            visit(done, &piece);
            done += piece.len() as u64;
        }
        Ok(())
    }

    async fn skip_padding(&mut self, len: u64) -> Result<(), Error> {
        self.read(len.wrapping_neg() % RECORD, |_, _| {}).await
    }

    async fn take(&mut self, len: u64) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        self.read(len, |_, piece| bytes.extend_from_slice(piece)).await?;
        self.skip_padding(len).await.map(|()| bytes)
    }

    /// The digest of a file whose `stored` bytes come next.
    async fn file(&mut self, stored: u64, extents: &[(u64, u64)]) -> Result<String, Error> {
        let (mut blocks, mut end, mut left) = (Blocks::default(), 0, stored);
        for &(offset, len) in extents {
            left = left.checked_sub(len).ok_or_else(malformed)?;
            end = offset.checked_add(len).filter(|next| offset >= end && *next <= 1 << 63).ok_or_else(malformed)?;
            self.read(len, |done, piece| blocks.update(offset + done, piece)).await?;
        }
        if left > 0 {
            return Err(malformed());
        }
        self.skip_padding(stored).await.map(|()| blocks.finish())
    }
}

/// Feeds a [`Digest`] from ascending pieces of any alignment.
#[derive(Default)]
struct Blocks {
    digest: Digest,
    /// The offset and the start of the latest block.
    open: (u64, Vec<u8>),
}

impl Blocks {
    fn update(&mut self, mut offset: u64, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (within, (start, block)) = (offset % BLOCK, &mut self.open);
            if *start != offset - within {
                self.digest.update(*start, block);
                block.clear();
                *start = offset - within;
            }
            let (piece, rest) = bytes.split_at(bytes.len().min((BLOCK - within) as usize));
            block.resize(within as usize, 0);
            block.extend_from_slice(piece);
            (offset, bytes) = (offset + piece.len() as u64, rest);
        }
    }

    fn finish(mut self) -> String {
        self.digest.update(self.open.0, &self.open.1);
        self.digest.finish()
    }
}

/// A member's header, with its extended header applied.
#[derive(Default)]
struct Member {
    path: Vec<u8>,
    link: Vec<u8>,
    stored: u64,
    /// The length and the extents of a sparse file.
    sparse: Option<(u64, Vec<(u64, u64)>)>,
    attributes: Attributes,
}

fn number<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn split(bytes: &[u8], at: u8) -> Option<(&[u8], &[u8])> {
    bytes.iter().position(|byte| *byte == at).map(|position| (&bytes[..position], &bytes[position + 1..]))
}

/// Seconds with an optional fraction. `-1.25` lies 0.75 s after second -2.
fn time(text: &[u8]) -> Option<(i64, u32)> {
    let (whole, fraction) = split(text, b'.').unwrap_or((text, b""));
    let (seconds, nanoseconds): (i64, u32) = (number(whole)?, number(&[fraction, b"000000000"].concat()[..9])?);
    match whole.starts_with(b"-") && nanoseconds > 0 {
        true => Some((seconds.checked_sub(1)?, 1_000_000_000 - nanoseconds)),
        false => Some((seconds, nanoseconds)),
    }
}

/// GNU tar escapes only these two characters in an attribute's name.
fn unescape(mut name: &[u8]) -> Vec<u8> {
    let mut plain = Vec::new();
    loop {
        name = match name {
            [] => return plain,
            [b'%', b'2', b'5', rest @ ..] | [b'%', b'3', b'D', rest @ ..] => {
                plain.push(if name[1] == b'2' { b'%' } else { b'=' });
                rest
            }
            [byte, rest @ ..] => {
                plain.push(*byte);
                rest
            }
        };
    }
}

impl Member {
    /// Each record of `extended` is `LENGTH KEY=VALUE` and a newline, and the length counts all of that.
    fn parse(header: &Header, mut extended: &[u8]) -> Option<Self> {
        let mut member =
            Self { path: header.path_bytes().into(), stored: header.entry_size().ok()?, ..Self::default() };
        member.link = header.link_name_bytes().unwrap_or_default().into();
        let attributes = &mut member.attributes;
        (attributes.owner, attributes.mode) = ((header.uid().ok()?, header.gid().ok()?), header.mode().ok()?);
        attributes.modified = (header.mtime().ok()?.cast_signed(), 0);
        while !extended.is_empty() {
            let (record, rest) = extended.split_at_checked(number(split(extended, b' ')?.0)?)?;
            let (key, value) = split(split(record.strip_suffix(b"\n")?, b' ')?.1, b'=')?;
            match key {
                b"path" => member.path = value.to_vec(),
                b"linkpath" => member.link = value.to_vec(),
                b"size" => member.stored = number(value)?,
                b"uid" => attributes.owner.0 = number(value)?,
                b"gid" => attributes.owner.1 = number(value)?,
                b"mtime" => attributes.modified = time(value)?,
                b"GNU.sparse.size" => member.sparse = Some((number(value)?, Vec::new())),
                b"GNU.sparse.offset" => member.sparse.as_mut()?.1.push((number(value)?, 0)),
                b"GNU.sparse.numbytes" => member.sparse.as_mut()?.1.last_mut()?.1 = number(value)?,
                _ => attributes
                    .extended
                    .extend(key.strip_prefix(b"SCHILY.xattr.").map(|name| (unescape(name), value.to_vec()))),
            }
            extended = rest;
        }
        Some(member)
    }
}

fn below_root(path: &[u8]) -> Result<&[u8], Error> {
    let name = path.strip_prefix(b"./").ok_or_else(malformed)?;
    Ok(name.strip_suffix(b"/").unwrap_or(name))
}

/// The digests of the contents and of the attributes. It calls `next` until the end of the input.
pub(super) async fn digests(
    next: impl AsyncFnMut() -> Result<Option<Bytes>, Error>,
) -> Result<(String, String), Error> {
    let (mut input, mut digests, mut extended) = (Input { next, rest: Bytes::new() }, Digests::default(), Vec::new());
    loop {
        let record = input.take(RECORD).await?;
        if record.iter().all(|byte| *byte == 0) {
            while (input.next)().await?.is_some() {}
            return Ok(digests.finish());
        }
        let header = Header::from_byte_slice(&record);
        let member = Member::parse(header, &std::mem::take(&mut extended)).ok_or_else(malformed)?;
        let device = |kind| {
            let (major, minor) = (header.device_major().ok()??, header.device_minor().ok()??);
            Some(Body::Special { kind, major, minor })
        };
        let body = match header.entry_type() {
            EntryType::XHeader if member.stored <= MAX_EXTENDED => {
                extended = input.take(member.stored).await?;
                continue;
            }
            EntryType::Regular => {
                let (len, extents) = member.sparse.unwrap_or_else(|| (member.stored, vec![(0, member.stored)]));
                Some(Body::File { len, digest: input.file(member.stored, &extents).await? })
            }
            EntryType::Directory => Some(Body::Directory),
            EntryType::Link => Some(Body::Link(below_root(&member.link)?.to_vec())),
            EntryType::Symlink => Some(Body::Symlink(member.link)),
            EntryType::Fifo => Some(Body::Special { kind: FileType::Fifo, major: 0, minor: 0 }),
            EntryType::Char => device(FileType::CharacterDevice),
            EntryType::Block => device(FileType::BlockDevice),
            _ => None,
        };
        digests.add(below_root(&member.path)?, &body.ok_or_else(malformed)?, member.attributes);
    }
}
