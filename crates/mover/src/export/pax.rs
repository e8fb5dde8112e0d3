//! Reads an archive, whether `archive::create` or GNU tar wrote it for an export.

use std::ops::Range;

use ballast_backup::Digest;
use ballast_backup::volume::BLOCK;
use bytes::Bytes;
use tar::{EntryType, Header};

use super::digests::{Body, Digests, Finished};
use super::error::Error;
use super::member::{Kind, MAX_EXTENDED, Member, RECORD, padding, stored_len};

pub(super) fn malformed() -> Error {
    Error::Differs(String::from("the archive is malformed"))
}

pub(super) struct Reader<F> {
    next: F,
    rest: Bytes,
}

impl<F: AsyncFnMut() -> Result<Option<Bytes>, Error>> Reader<F> {
    pub(super) fn new(next: F) -> Self {
        Self { next, rest: Bytes::new() }
    }

    /// Call [`Self::data`] after each file. `None` comes only at the end of the input, where its digest is checked.
    pub(super) async fn next_member(&mut self) -> Result<Option<Member>, Error> {
        let mut extended = Vec::new();
        loop {
            let record = self.take(RECORD as u64).await?;
            if record == [0; RECORD] {
                while (self.next)().await?.is_some() {}
                return Ok(None);
            }
            let header = Header::from_byte_slice(&record);
            if header.entry_type() != EntryType::XHeader {
                return Member::parse(header, &extended).map(Some).ok_or_else(malformed);
            }
            let len = header.entry_size().ok().filter(|len| *len <= MAX_EXTENDED).ok_or_else(malformed)?;
            extended = self.take(len).await?;
        }
    }

    /// Passes the data of a file in pieces, each with its offset in the file.
    pub(super) async fn data(
        &mut self,
        extents: &[Range<u64>],
        mut visit: impl FnMut(u64, &[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        for extent in extents {
            self.read(extent.clone(), &mut visit).await?;
        }
        self.read(0..padding(stored_len(extents)).len() as u64, |_, _| Ok(())).await
    }

    async fn read(
        &mut self,
        mut range: Range<u64>,
        mut visit: impl FnMut(u64, &[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        while !range.is_empty() {
            if self.rest.is_empty() {
                self.rest = (self.next)().await?.ok_or_else(malformed)?;
            }
            let piece = self.rest.split_to((range.end - range.start).min(self.rest.len() as u64) as usize);
            visit(range.start, &piece)?;
            range.start += piece.len() as u64;
        }
        Ok(())
    }

    async fn take(&mut self, len: u64) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::with_capacity(len as usize);
        let append = |_, piece: &[u8]| {
            bytes.extend_from_slice(piece);
            Ok(())
        };
        self.data(std::slice::from_ref(&(0..len)), append).await?;
        Ok(bytes)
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

/// The digests of the tree in an archive, which show that the archive holds all of a volume.
pub(super) async fn digests(next: impl AsyncFnMut() -> Result<Option<Bytes>, Error>) -> Result<Finished, Error> {
    let (mut reader, mut digests) = (Reader::new(next), Digests::default());
    while let Some(Member { name, kind, attributes }) = reader.next_member().await? {
        let body = match kind {
            Kind::File { len, extents } => {
                let mut blocks = Blocks::default();
                let update = |offset, piece: &[u8]| {
                    blocks.update(offset, piece);
                    Ok(())
                };
                reader.data(&extents, update).await?;
                Body::File { len, digest: blocks.finish() }
            }
            Kind::Directory => Body::Directory,
            Kind::Link(first) => Body::Link(first),
            Kind::Symlink(target) => Body::Symlink(target),
            Kind::Special { kind, major, minor } => Body::Special { kind, major, minor },
        };
        digests.add(&name, &body, attributes);
    }
    Ok(digests.finish())
}
