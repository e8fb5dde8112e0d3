//! Lists the ranges that a restore does not write.

use std::ops::Range;

use crate::error::{Error, Result};
use crate::format::pack::{Extent, ZONE_BYTES};
use crate::report::BackupInfo;
use crate::repository::Repository;
use crate::run::claims::Claims;
use crate::run::scan::{Live, Scan};
use crate::volume::BLOCK;

/// The part of the volume that one page covers.
const PAGE_BYTES: u64 = 512 << 20;
const _: () = assert!(ZONE_BYTES.is_multiple_of(PAGE_BYTES));

/// The ranges in which a backup holds only zeroes, from [`Repository::gaps`].
pub struct Gaps {
    scan: Scan,
    /// The first pack of a later zone.
    ahead: Option<Live>,
    /// The blocks with data in the zone of `at`.
    stored: Claims,
    at: u64,
    size: u64,
}

impl Repository {
    /// Lists what to erase in a used volume so that a restore makes it equal to the backup. It reads only
    /// indexes. It takes no lock, so a concurrent deletion can make it fail.
    pub async fn gaps(&self, backup: &BackupInfo) -> Result<Gaps> {
        backup.check_is_volume()?;
        let manifest = self.manifest(&backup.name).await?;
        if manifest.backup.snapshot != backup.snapshot {
            return Err(Error::NameTaken(backup.name.clone()));
        }
        let packs = self.packs(self.codec.volume(&backup.snapshot.volume_id)).skipping(&manifest.skipped);
        let scan = Scan::new(packs, &manifest.runs, false);
        Ok(Gaps { scan, ahead: None, stored: Claims::new(), at: 0, size: backup.snapshot.size })
    }
}

impl Gaps {
    /// The next ascending byte ranges, of which there may be none. `None` follows the last page.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Range<u64>>>> {
        if self.at >= self.size {
            return Ok(None);
        }
        let (zone, offset) = ((self.at / ZONE_BYTES) as u32, self.at % ZONE_BYTES);
        if offset == 0 {
            self.load(zone).await?;
        }
        let len = PAGE_BYTES.min(self.size - self.at);
        let page = Extent { start: (offset / BLOCK) as u32, blocks: (len / BLOCK) as u32 };
        let mut gaps = Vec::new();
        self.stored.unclaimed(page, |gap| gaps.push(gap.range(zone)));
        self.at += len;
        Ok(Some(gaps))
    }

    async fn load(&mut self, zone: u32) -> Result<()> {
        self.stored = Claims::new();
        loop {
            if self.ahead.is_none() {
                self.ahead = self.scan.next().await?;
            }
            let Some(live) = self.ahead.take_if(|live| live.pack.index.zone == zone) else { return Ok(()) };
            for part in live.spans.iter().flat_map(|span| &span.frames).flat_map(|frame| &frame.parts) {
                self.stored.claim(part.extent, |_| {});
            }
        }
    }
}
