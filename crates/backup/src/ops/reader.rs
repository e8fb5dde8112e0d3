//! Reads a backup in the order of its offsets.
//!
//! A scan reports a zone's data run by run, so the zone's parts are collected and sorted first. A backup
//! without increments is still read with one request per span.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};

use crate::digest::Digest;
use crate::error::{Error, Result};
use crate::format::layout;
use crate::report::BackupInfo;
use crate::repository::Repository;
use crate::run::Packs;
use crate::run::reader::{Part, Span};
use crate::run::scan::{Live, Scan};

const READ_AHEAD: usize = 4;

/// Consecutive parts from one span, each with the position of its frame. The last comes first.
type Visit = (Arc<Span>, Vec<(usize, Part)>);

/// The data of a backup, from [`Repository::reader`].
pub struct Reader {
    packs: Packs,
    scan: Scan,
    backup: BackupInfo,
    /// The first pack of a later zone.
    ahead: Option<Live>,
    /// The rest of the zone, with the bytes of each span.
    visits: BoxStream<'static, Result<(Visit, Bytes)>>,
    visit: Option<(Visit, Bytes)>,
    /// The position and content of the visit's latest frame.
    frame: Option<(usize, Bytes)>,
    digest: Digest,
    /// See [`Reader::only`].
    wanted: Option<BTreeSet<u64>>,
}

impl Repository {
    /// Opens a backup of any content. It takes no lock, so a concurrent deletion can make reading fail.
    pub async fn reader(&self, backup: &BackupInfo) -> Result<Reader> {
        let manifest = self.manifest(&backup.name).await?;
        if manifest.backup.snapshot != backup.snapshot {
            return Err(Error::NameTaken(backup.name.clone()));
        }
        let packs = self.packs(self.codec.volume(&backup.snapshot.volume_id)).skipping(&manifest.skipped);
        Ok(Reader {
            scan: Scan::new(packs.clone(), &manifest.runs, false),
            packs,
            backup: manifest.backup,
            ahead: None,
            visits: stream::empty().boxed(),
            visit: None,
            frame: None,
            digest: Digest::default(),
            wanted: None,
        })
    }
}

impl Reader {
    /// Downloads only the data around these offsets. Each frame is still checked, but the backup's digest is not.
    #[doc(hidden)]
    #[must_use]
    pub fn only(self, offsets: BTreeSet<u64>) -> Self {
        Self { wanted: Some(offsets), ..self }
    }

    /// The next offset and up to 1 MiB of data there. What lies between is zeroes. `None` follows the last
    /// data only if all of it matches [`BackupInfo::digest`]. Do not call it again after an error.
    pub async fn next(&mut self) -> Result<Option<(u64, Bytes)>> {
        loop {
            if let Some(((span, parts), fetched)) = &mut self.visit
                && let Some((position, part)) = parts.pop()
            {
                let content = match self.frame.take() {
                    Some((latest, content)) if latest == position => content,
                    _ => self.packs.decode(span, fetched, &span.frames[position]).await?,
                };
                let offset = part.extent.range(span.zone).start;
                let data = content.slice(part.offset..part.offset + part.extent.byte_len());
                self.frame = Some((position, content));
                self.digest.update(offset, &data);
                return Ok(Some((offset, data)));
            }
            (self.visit, self.frame) = (self.visits.try_next().await?, None);
            if self.visit.is_none() && !self.load_zone().await? {
                let expected = self.backup.digest().filter(|_| self.wanted.is_none());
                return match expected.is_none_or(|digest| digest == self.digest.clone().finish()) {
                    true => Ok(None),
                    false => Err(Error::corrupt(&layout::manifest(&self.backup.name), "the data fails its digest")),
                };
            }
        }
    }

    /// Returns whether there was another zone.
    async fn load_zone(&mut self) -> Result<bool> {
        let (mut zone, mut parts) = (None, Vec::new());
        loop {
            if self.ahead.is_none() {
                self.ahead = self.scan.next().await?;
            }
            let is_inside = |live: &mut Live| *zone.get_or_insert(live.pack.index.zone) == live.pack.index.zone;
            let Some(live) = self.ahead.take_if(is_inside) else { break };
            live.pack.check_within(self.backup.snapshot.size)?;
            for span in live.spans.into_iter().map(Arc::new) {
                for (position, frame) in span.frames.iter().enumerate() {
                    parts.extend(frame.parts.iter().map(|part| (span.clone(), position, *part)));
                }
            }
        }
        if let Some(wanted) = &self.wanted {
            parts.retain(|(span, _, part)| wanted.range(part.extent.range(span.zone)).next().is_some());
        }
        parts.sort_unstable_by_key(|(.., part)| part.extent.start);
        let visits: Vec<Visit> = parts
            .chunk_by(|one, next| Arc::ptr_eq(&one.0, &next.0))
            .map(|same| (same[0].0.clone(), same.iter().rev().map(|(_, position, part)| (*position, *part)).collect()))
            .collect();
        // As tasks, the requests do not time out while the caller is busy.
        let packs = self.packs.clone();
        let fetch = move |visit: Visit| {
            let packs = packs.clone();
            let task = tokio::spawn(async move { packs.fetch(&visit.0).await.map(|fetched| (visit, fetched)) });
            async move { task.await.map_err(Error::internal)? }
        };
        self.visits = stream::iter(visits).map(fetch).buffered(READ_AHEAD).fuse().boxed();
        Ok(zone.is_some())
    }
}
