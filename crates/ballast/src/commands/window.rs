//! Decides whether `ballast volume set` may discard rewind history, so that it can ask first.

use ballast_local::datadir::DataDir;
use ballast_local::names::VolumeName;
use ballast_local::protocol::detailed_status;
use ballast_local::report::{RewindReport, VolumeState};
use ballast_local::size::ByteSize;
use jiff::SignedDuration;

use crate::cli::revert::WindowArgs;
use crate::output::rewind::effective_budget;

/// Returns the question, if the new settings may discard history.
pub(super) async fn question(dir: &DataDir, name: &VolumeName, new: WindowArgs) -> anyhow::Result<Option<String>> {
    let status = detailed_status(dir).await?;
    // The change itself reports a missing volume.
    let Some(volume) = status.report.volumes.iter().find(|volume| volume.name == name.as_str()) else {
        return Ok(None);
    };
    if new.rewind_window == Some(0) {
        return Ok(Some(format!("Discard the rewind history of {name}?")));
    }
    Ok(match status.rewind.get(name.as_str()) {
        Some(present) => reduction(present, new, volume.size_bytes)
            .map(|what| format!("Reduce {what}, and discard the history of {name} that no longer fits?")),
        None if volume.state == VolumeState::Healthy => None,
        // Only a leader reports the window, and the change waits for one.
        None => Some(format!("{name} is not healthy, and may have history. Discard any that does not fit?")),
    })
}

fn reduction(present: &RewindReport, new: WindowArgs, volume_bytes: u64) -> Option<String> {
    let duration = |seconds: u32| SignedDuration::from_secs(seconds.into());
    let mut reduced = Vec::new();
    let (from, to) = (present.window_s, new.rewind_window.unwrap_or(present.window_s));
    if to < from {
        reduced.push(format!("the window from {:#} to {:#}", duration(from), duration(to)));
    }
    let from = effective_budget(present.budget_bytes, volume_bytes);
    let to = new.rewind_budget.map_or(from, |bytes| effective_budget(bytes, volume_bytes));
    if to < from {
        reduced.push(format!("the budget from {} to {}", ByteSize(from), ByteSize(to)));
    }
    (!reduced.is_empty()).then(|| reduced.join(" and "))
}
