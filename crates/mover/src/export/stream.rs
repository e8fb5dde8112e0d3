//! Converts between plain byte streams and backups, which omit zeroes.

use ballast_backup::volume::{MAX_IO, VolumeError};
use ballast_backup::{BackupInfo, Reader, Repository};
use bytes::Bytes;
use futures_util::{Stream, stream};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::error::Error;
use crate::report::Reporter;

/// Full chunks, and a shorter last one.
pub(super) fn chunks(input: impl AsyncRead + Unpin) -> impl Stream<Item = Result<Bytes, VolumeError>> {
    stream::try_unfold(input, |mut input| async move {
        let mut chunk = Vec::with_capacity(MAX_IO as usize);
        (&mut input).take(MAX_IO).read_to_end(&mut chunk).await?;
        Ok((!chunk.is_empty()).then(|| (chunk.into(), input)))
    })
}

/// Every byte of a backup, in order.
pub(super) struct Contents<'a> {
    /// `None` after its end.
    reader: Option<Reader>,
    ahead: Option<(u64, Bytes)>,
    zeroes: Bytes,
    at: u64,
    size: u64,
    reporter: &'a Reporter,
}

impl<'a> Contents<'a> {
    /// Begins a stage of the progress.
    pub(super) async fn open(
        repository: &Repository,
        backup: &BackupInfo,
        stage: &str,
        reporter: &'a Reporter,
    ) -> Result<Self, Error> {
        let (reader, size) = (Some(repository.reader(backup).await?), backup.snapshot.size);
        reporter.stage(stage, size, 0);
        Ok(Self { reader, ahead: None, zeroes: vec![0; MAX_IO as usize].into(), at: 0, size, reporter })
    }

    /// The next offset and the whole blocks there. `None` comes only after the digest has matched.
    pub(super) async fn next(&mut self) -> Result<Option<(u64, Bytes)>, Error> {
        if let Some(reader) = self.reader.as_mut().filter(|_| self.ahead.is_none()) {
            self.ahead = reader.next().await?;
            self.reader.take_if(|_| self.ahead.is_none());
        }
        let at = self.at;
        let gap = self.ahead.as_ref().map_or(self.size, |(offset, _)| *offset) - at;
        let data = self.ahead.take_if(|_| gap == 0).map(|(_, data)| data);
        let data = data.unwrap_or_else(|| self.zeroes.slice(..gap.min(MAX_IO) as usize));
        self.at += data.len() as u64;
        self.reporter.add(data.len() as u64, 0);
        Ok((!data.is_empty()).then_some((at, data)))
    }

    /// Reads to the end, which checks every object and the digest.
    pub(super) async fn drain(mut self) -> Result<(), Error> {
        while self.next().await?.is_some() {}
        Ok(())
    }
}
