//! Writes, reads and trims journals. Each has one writer, so only trimming needs a lock.

use std::ops::RangeInclusive;

use futures_util::TryStreamExt as _;

use super::create::Upload;
use crate::error::Result;
use crate::format::journal::{Increment, JOURNAL_LABEL, OBSTACLE_SUFFIX, Obstacle, Position, Segment};
use crate::format::layout::{self, Id, PackId};
use crate::format::records::Manifest;
use crate::name::BackupName;
use crate::report::BackupInfo;
use crate::repository::{Repository, Stored};
use crate::volume::Source;

impl BackupInfo {
    /// Where a journal continues this backup.
    pub fn journal(&self) -> Option<Position> {
        Position::parse(self.labels.get(JOURNAL_LABEL)?)
    }

    /// Stands for the segments after this checkpoint among the volume's damage markers. No such pack exists.
    pub(super) fn journal_marker(&self) -> PackId {
        PackId { run: Id::of(self.name.as_str().as_bytes()), number: 0 }
    }
}

impl Repository {
    /// Uploads the changes from the snapshot `base` to `source`, for the segment at `position`.
    pub async fn upload_increment(&self, position: Position, base: &str, source: &impl Source) -> Result<Increment> {
        let packs = self.packs(position.journal).of_journal();
        let upload = Upload { run: position.new_run(), base: Some(base), from: 0 };
        let run = self.upload(&packs, source, upload, &[], &|_| {}).await?;
        Ok(Increment { run, size: source.info().size, seconds: None })
    }

    /// Commits a segment. After an error it may exist, so a second attempt must lead to the same snapshots.
    pub async fn append(&self, segment: &Segment) -> Result<()> {
        self.put_record(&segment.position.path(), segment).await
    }

    /// `None` if the segment has not been written yet, or has expired.
    pub async fn segment(&self, position: Position) -> Result<Option<Segment>> {
        match self.record(&position.path()).await? {
            Stored::Found(segment) => Ok(Some(segment)),
            Stored::Damaged(damage) => Err(damage.into_error()),
            Stored::Absent => Ok(None),
        }
    }

    /// Tells the readers of a journal why no segment follows `position`.
    #[doc(hidden)]
    pub async fn post_obstacle(&self, position: Position, message: &str) -> Result<()> {
        self.put_record(&position.obstacle_path(), &Obstacle { position, message: message.to_owned() }).await
    }

    /// The message of [`Self::post_obstacle`], if there is an intact one.
    #[doc(hidden)]
    pub async fn obstacle(&self, position: Position) -> Result<Option<String>> {
        let Stored::Found(Obstacle { message, .. }) = self.record(&position.obstacle_path()).await? else {
            return Ok(None);
        };
        Ok(Some(message))
    }

    /// The newest segment in the journal of `position`.
    pub async fn last_segment(&self, position: Position) -> Result<Option<Segment>> {
        self.segment(Position { number: self.last_number(position).await?, ..position }).await
    }

    /// The last readable segment of each journal whose checkpoints are all missing. A deletion removes the segments first.
    #[doc(hidden)]
    pub async fn stranded_segments(&self) -> Result<Vec<Segment>> {
        // In this order, because a journal's first checkpoint is written before its segments.
        let (folders, names) = (self.store.folders(layout::JOURNALS).await?, self.names().await?);
        let mut found = Vec::new();
        for start in folders.iter().filter_map(|folder| Some(Position { journal: Id::parse(folder)?, number: 0 })) {
            let suffix = start.suffix();
            if !names.iter().any(|name| name.as_str().ends_with(&suffix)) {
                match self.last_segment(start).await {
                    Err(error) if error.is_damage() => {}
                    last => found.extend(last?),
                }
            }
        }
        Ok(found)
    }

    async fn last_number(&self, position: Position) -> Result<u64> {
        let (mut entries, mut number) = (self.store.list(&layout::segments(position.journal)), 0);
        while let Some(entry) = entries.try_next().await? {
            number = number.max(entry.name.parse().unwrap_or(0));
        }
        Ok(number)
    }

    /// The numbers of the segments that lead from a checkpoint to its volume's next one, or else to the journal's end.
    pub(super) async fn segments_after(&self, checkpoint: &BackupInfo, at: Position) -> Result<RangeInclusive<u64>> {
        let mut last = None;
        for other in self.names().await?.iter().filter(|other| other.as_str().ends_with(&at.suffix())) {
            if let Stored::Found(Manifest { backup, .. }) = self.record(&layout::manifest(other)).await?
                && backup.snapshot.volume_id == checkpoint.snapshot.volume_id
                && let Some(later) = backup.journal().filter(|later| later.includes(at.next()))
            {
                last = Some(later.number.min(last.unwrap_or(u64::MAX)));
            }
        }
        let last = match last {
            Some(last) => last,
            None => self.last_number(at).await?,
        };
        Ok(at.next().number..=last)
    }

    /// The segments that only this backup leads to: those of its journal up to this position. `u64::MAX` stands for all.
    pub(super) async fn own_segments(&self, name: &BackupName) -> Result<Option<Position>> {
        if !name.as_str().contains(".j") {
            return Ok(None);
        }
        let Stored::Found(manifest) = self.record::<Manifest>(&layout::manifest(name)).await? else { return Ok(None) };
        let Some(position) = manifest.backup.journal() else { return Ok(None) };
        let (suffix, mut needed_after) = (position.suffix(), u64::MAX);
        for other in self.names().await? {
            if other == *name || !other.as_str().ends_with(&suffix) {
                continue;
            }
            match self.record::<Manifest>(&layout::manifest(&other)).await?.map(|it| it.backup.journal()) {
                Stored::Found(Some(at)) => needed_after = needed_after.min(at.number),
                Stored::Damaged(_) => return Ok(None),
                Stored::Found(None) | Stored::Absent => {}
            }
        }
        Ok((needed_after > position.number).then_some(Position { number: needed_after, ..position }))
    }

    /// Removes the segments up to `last`. The caller has made sure that nobody holds the volume's backups.
    pub(super) async fn trim_journal(&self, last: Position) -> Result<()> {
        let is_whole = last.number == u64::MAX;
        for folder in [layout::segments(last.journal), layout::journal_packs(last.journal)] {
            let (mut entries, mut expired) = (self.store.list(&folder), Vec::new());
            while let Some(entry) = entries.try_next().await? {
                let of_pack = layout::parse_pack(&entry.name).map(|(run, _)| Position::number_of(run));
                let of_record = entry.name.trim_end_matches(OBSTACLE_SUFFIX).parse().ok();
                if let Some(number) = of_pack.or(of_record).filter(|number| *number <= last.number) {
                    expired.push((number, format!("{folder}/{}", entry.name)));
                }
            }
            if is_whole && folder == layout::segments(last.journal) {
                // The checkpoint still exists, so an interruption must leave it a shorter journal without a gap.
                expired.sort_unstable();
                while let Some((_, path)) = expired.pop() {
                    self.store.delete(&path).await?;
                }
            }
            self.store.delete_all(expired.into_iter().map(|(_, path)| path).collect()).await?;
            if is_whole {
                self.store.remove_temporary_files(&folder).await?;
            }
        }
        Ok(())
    }
}
