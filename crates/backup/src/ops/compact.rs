//! Merges runs into one that holds only their live blocks.

use super::plan::{Group, Usage, merge_from};
use crate::error::Result;
use crate::format::layout::Id;
use crate::format::pack::Extent;
use crate::format::records::{Replacement, Run, total_bytes};
use crate::report::{OnProgress, Phase, Progress};
use crate::run::Packs;
use crate::run::batch::Batch;
use crate::run::scan::Scan;
use crate::run::writer::RunWriter;
use crate::settings::Tuning;
use crate::store::blocking;

/// Uploads a replacement for the end of a group, if that is worthwhile. It changes no manifest.
pub(super) async fn compact(
    packs: &Packs,
    group: &Group,
    tuning: &Tuning,
    progress: OnProgress<'_>,
) -> Result<Option<Replacement>> {
    let mut usage: Vec<Usage> = group.runs.iter().map(|run| Usage { bytes: run.bytes, dead: 0 }).collect();
    let mut scan = Scan::new(packs.clone(), &group.runs, false);
    while let Some(live) = scan.next().await? {
        usage[live.position].dead += live.dead_bytes;
    }
    let Some(from) = merge_from(&usage, tuning.cheap_rewrite_bytes) else { return Ok(None) };
    let (old, first) = (group.runs[from..].to_vec(), group.first && from == 0);
    let new = merge(packs, &old, !first, tuning, progress).await?;
    Ok(Some(Replacement { old, new, first }))
}

async fn merge(
    packs: &Packs,
    runs: &[Run],
    keep_holes: bool,
    tuning: &Tuning,
    progress: OnProgress<'_>,
) -> Result<Run> {
    let id = Id::random();
    let writer = RunWriter::new(packs.clone(), id, tuning.pack_bytes);
    let mut output = Output { packs, id, keep_holes, writer, batch: Batch::default(), content: Vec::new() };
    let (mut done, total) = (0, total_bytes(runs));
    let mut scan = Scan::new(packs.clone(), runs, keep_holes);
    while let Some(live) = scan.next().await? {
        for span in &live.spans {
            let fetched = packs.fetch(span).await?;
            for frame in &span.frames {
                let content = packs.decode(span, &fetched, frame).await?;
                for part in &frame.parts {
                    output.add_data(span.zone, part.extent, &content[part.offset..]).await?;
                }
            }
        }
        let zone = live.pack.index.zone;
        for hole in live.holes {
            output.make_room(zone).await?;
            output.batch.add_hole(zone, hole);
        }
        done = total.min(done + live.pack.size);
        progress(Progress { phase: Phase::Compacting, done, total, transferred_bytes: output.writer.uploaded() });
    }
    output.flush().await?;
    output.writer.finish().await
}

/// Gathers the remains of old frames into full ones.
struct Output<'a> {
    packs: &'a Packs,
    id: Id,
    keep_holes: bool,
    writer: RunWriter,
    batch: Batch,
    content: Vec<u8>,
}

impl Output<'_> {
    /// `bytes` starts with the extent's content.
    async fn add_data(&mut self, zone: u32, mut extent: Extent, mut bytes: &[u8]) -> Result<()> {
        while extent.blocks > 0 {
            self.make_room(zone).await?;
            let taken = self.batch.add_data(zone, extent);
            let (content, rest) = bytes.split_at(taken.byte_len());
            self.content.extend_from_slice(content);
            (extent, bytes) = (Extent { start: taken.end(), blocks: extent.blocks - taken.blocks }, rest);
        }
        Ok(())
    }

    async fn make_room(&mut self, zone: u32) -> Result<()> {
        if self.batch.accepts(zone) { Ok(()) } else { self.flush().await }
    }

    async fn flush(&mut self) -> Result<()> {
        let (batch, content) = (std::mem::take(&mut self.batch), std::mem::take(&mut self.content));
        let (codec, id, keep_holes) = (self.packs.codec.clone(), self.id, self.keep_holes);
        let encoded = blocking(move || batch.encode(&codec, id, &content, keep_holes)).await?;
        self.writer.ready().await?;
        self.writer.push(encoded)
    }
}
