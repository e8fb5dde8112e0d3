//! Copies a snapshot's data to a sink, one write at a time and in ascending order.

use std::ops::Range;
use std::sync::Arc;

use ballast_backup::volume::{Change, MAX_IO, Sink, Source, VolumeError};
use ballast_backup::{OnProgress, Phase, Progress};
use futures_util::{StreamExt as _, stream};

use crate::image::data_runs;

const READS_IN_FLIGHT: usize = 8;

/// Skips blocks of zeroes, and finishes the sink. Returns the bytes written.
pub(super) async fn in_order(
    source: impl Source + 'static,
    sink: &impl Sink,
    progress: OnProgress<'_>,
) -> Result<u64, VolumeError> {
    let source = Arc::new(source);
    let total = source.info().size;
    let mut at = Progress { phase: Phase::Restoring, done: 0, total, transferred_bytes: 0 };
    while at.done < total {
        let page = source.changes(None, at.done).await?;
        // Each read is a task, so that it does not time out while a slow pipe blocks this loop.
        let reads = stream::iter(batches(page.changes)).map(|ranges| {
            let source = Arc::clone(&source);
            tokio::spawn(async move {
                let data = source.read(&ranges).await;
                data.map(|data| (ranges, data))
            })
        });
        let mut reads = reads.buffered(READS_IN_FLIGHT);
        while let Some(read) = reads.next().await {
            let (ranges, mut data) = read??;
            for range in ranges {
                let chunk = data.split_to((range.end - range.start) as usize);
                for run in data_runs(&chunk) {
                    at.transferred_bytes += run.len() as u64;
                    sink.write(range.start + run.start as u64, chunk.slice(run)).await?;
                }
                at.done = range.end;
            }
            progress(at);
        }
        at.done = page.end;
    }
    sink.finish().await?;
    Ok(at.transferred_bytes)
}

/// Divides the data into reads of at most [`MAX_IO`].
fn batches(changes: Vec<Change>) -> impl Iterator<Item = Vec<Range<u64>>> {
    let data = changes.into_iter().filter_map(|change| match change {
        Change::Data(range) => Some(range),
        Change::Hole(_) => None,
    });
    let mut data = data.peekable();
    std::iter::from_fn(move || {
        let mut batch = Vec::new();
        let mut free = MAX_IO;
        while free > 0
            && let Some(range) = data.peek_mut()
        {
            let len = free.min(range.end - range.start);
            batch.push(range.start..range.start + len);
            range.start += len;
            free -= len;
            data.next_if(|rest| rest.start == rest.end);
        }
        (!batch.is_empty()).then_some(batch)
    })
}
