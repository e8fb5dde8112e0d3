//! Gives sparse files back the space that the pool has preallocated in them.
//!
//! `mv` and `cp` turn preallocated zeroes into holes. The pool would then fail at a write to its own journal once the file
//! system is full, instead of refusing new data in time.

use std::ops::Range;
use std::sync::Arc;

use crate::engine::Engine;
use crate::format::BLOCK;
use crate::format::label::DATA_START;

/// A failure is only logged, because the pool works as long as its file system has free space.
pub(super) fn reserve_preallocated(engine: &Engine) {
    for number in (0..engine.devices.len()).filter(|number| engine.devices.is_sparse(*number)) {
        let device = &engine.devices[number];
        let mut ranges = preallocated(engine, number).into_iter().filter(|range| !range.is_empty());
        match ranges.try_for_each(|range| device.raw().reserve(range.start, range.end - range.start)) {
            Err(error) if error.kind() != std::io::ErrorKind::Unsupported => {
                tracing::warn!(device = device.name, %error, "cannot reserve the space of a file that was copied with holes");
            }
            _ => {}
        }
    }
}

/// The byte ranges of a device that the pool takes to be preallocated, with the most needed first.
fn preallocated(engine: &Engine, number: usize) -> Vec<Range<u64>> {
    let layout = engine.devices.layout(number);
    let mut ranges = vec![0..DATA_START, layout.journal_offset..layout.journal_offset + layout.journal_bytes];
    let store = engine.meta.written().into_iter().filter(|(of, _)| Arc::ptr_eq(of, &engine.devices[number]));
    ranges.extend(store.map(|(_, range)| range));
    let (state, mut next) = (engine.state(), layout.extents_offset / BLOCK);
    while let Some(blocks) = state.bitmap().next_preallocated(number, next) {
        next = blocks.end;
        match ranges.last_mut() {
            Some(last) if last.end == blocks.start * BLOCK => last.end = blocks.end * BLOCK,
            _ => ranges.push(blocks.start * BLOCK..blocks.end * BLOCK),
        }
    }
    ranges
}
