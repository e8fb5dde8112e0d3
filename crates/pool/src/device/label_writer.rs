//! Updates the two copies of a device's label safely.

use super::{PoolDevice, Purpose};
use crate::error::Result;
use crate::format::BLOCK;
use crate::format::label::{Found, LABEL_OFFSETS, Label};

/// Rewrites the copies of a label that differ from `label`. Invalid copies go first, so that a
/// valid one exists at all times.
pub(super) fn write_label(device: &PoolDevice, label: &Label) -> Result<()> {
    let wanted = label.encode();
    let (mut unreadable, mut others, mut has_good_copy) = (Vec::new(), Vec::new(), false);
    for offset in LABEL_OFFSETS {
        let mut bytes = vec![0; BLOCK as usize];
        if device.read_at(offset, &mut bytes).is_err() {
            // Rewriting a bad sector often makes it readable again.
            unreadable.push(offset);
            continue;
        }
        match Label::decode(&bytes) {
            _ if bytes == wanted => has_good_copy = true,
            Found::Label(_) => others.push(offset),
            Found::Nothing => unreadable.push(offset),
            // Written by a newer version, so it must be kept.
            Found::OtherVersion(_) => {}
        }
    }
    let todo: Vec<u64> = unreadable.into_iter().chain(others).collect();
    if has_good_copy && !todo.is_empty() {
        // The good copy may be unflushed after an earlier failure, and a power loss would then
        // destroy both.
        device.flush()?;
    }
    for offset in todo {
        device.write_at(offset, &wanted, Purpose::Superblock)?;
        device.flush()?;
    }
    Ok(())
}
