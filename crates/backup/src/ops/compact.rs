//! Merges runs into one that holds only their live blocks.

use super::plan::{Group, Merging, Usage, budgeted_merge_from, merge_from};
use super::verify::read_back;
use crate::error::{Error, Result};
use crate::format::layout::{self, Id};
use crate::format::pack::Extent;
use crate::format::records::{Replacement, Run, total_bytes};
use crate::report::{OnProgress, Phase, Progress};
use crate::run::Packs;
use crate::run::batch::Batch;
use crate::run::scan::Scan;
use crate::run::writer::RunWriter;
use crate::settings::Tuning;
use crate::store::blocking;

/// Finds replacements for a group, and uploads a merged run if that is worthwhile. It changes no manifest.
/// After an error, what it has added to `found` is still valid.
pub(super) async fn compact(
    packs: &Packs,
    group: &Group,
    (tuning, merging): (&Tuning, Merging),
    found: &mut Vec<Replacement>,
    progress: OnProgress<'_>,
) -> Result<()> {
    let mut usage: Vec<Usage> = group.runs.iter().map(|run| Usage { bytes: run.bytes, dead: 0 }).collect();
    let mut is_live = vec![false; usage.len()];
    let mut scan = Scan::new(packs.clone(), &group.runs, true);
    while let Some(live) = scan.next().await? {
        usage[live.position].dead += live.dead_bytes;
        is_live[live.position] |= !live.spans.is_empty() || !live.holes.is_empty();
    }
    // Dropping a run that is overridden completely needs no free space.
    let mut kept = Vec::new();
    for (position, run) in group.runs.iter().enumerate() {
        match group.runs.get(position + 1).filter(|_| !is_live[position]) {
            Some(next) => found.push(Replacement { old: vec![*run, *next], new: *next, first: false }),
            None => kept.push((*run, usage[position])),
        }
    }
    let (runs, usage): (Vec<Run>, Vec<Usage>) = kept.into_iter().unzip();
    let from = match merging {
        Merging::Eager => merge_from(&usage, tuning.cheap_rewrite_bytes),
        Merging::Budgeted => budgeted_merge_from(&usage),
    };
    let Some(from) = from else { return Ok(()) };
    let needed: u64 = usage[from..].iter().map(|run| run.bytes.saturating_sub(run.dead)).sum();
    if packs.store.free_bytes().await.is_some_and(|free| free < needed) {
        let reason = format!("merging the remaining backups needs {needed} bytes");
        return Err(Error::Full { object: layout::packs(packs.volume), reason });
    }

    let (old, first, id) = (runs[from..].to_vec(), group.first && from == 0, Id::random());
    let writer = RunWriter::new(packs.clone(), id, tuning.pack_bytes);
    let mut output = Output { packs, id, keep_holes: !first, writer, batch: Batch::default(), content: Vec::new() };
    match merge(&old, &mut output, progress).await {
        Ok(new) => found.push(Replacement { old, new, first }),
        Err(error) => {
            if let Err(error) = output.writer.discard().await {
                tracing::debug!(%error, "the next sweep will remove the partial merge");
            }
            return Err(error);
        }
    }
    Ok(())
}

async fn merge(runs: &[Run], output: &mut Output<'_>, progress: OnProgress<'_>) -> Result<Run> {
    let (packs, mut done, total) = (output.packs, 0, total_bytes(runs));
    let mut scan = Scan::new(packs.clone(), runs, output.keep_holes);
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
    let merged = output.writer.finish().await?;
    // Every remaining backup will depend on it.
    read_back(packs, merged).await.map(|()| merged)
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
