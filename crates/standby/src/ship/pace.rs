//! Decides whether a capture is uploaded, and whether it becomes a checkpoint. It does no I/O.

use std::time::Duration;

use tokio::time::Instant;

/// An idle group still gets a checkpoint after this many times `idle_after`, so that its journal expires.
const IDLE_CHECKPOINT_AFTER: u32 = 72;

pub(super) struct Pace {
    idle_after: Duration,
    changed_at: Instant,
    uploaded_at: Instant,
    checkpoint_at: Instant,
}

impl Pace {
    /// Starts at a journal's first checkpoint.
    pub(super) fn new(idle_after: Duration, now: Instant) -> Self {
        Self { idle_after, changed_at: now, uploaded_at: now, checkpoint_at: now }
    }

    /// Call it for a capture that differs from the last upload, and for one that must not wait.
    pub(super) fn note_change(&mut self, now: Instant) {
        self.changed_at = now;
    }

    fn is_idle(&self, now: Instant) -> bool {
        now - self.changed_at >= self.idle_after
    }

    /// The rare segments of an idle group show its standbys that the source is alive.
    pub(super) fn is_segment_due(&self, now: Instant) -> bool {
        !self.is_idle(now) || now - self.uploaded_at >= self.idle_after * 4 / 5
    }

    /// `needs_repair`: the repository has damage, which only a checkpoint uploads again.
    pub(super) fn is_checkpoint_due(&self, now: Instant, interval: Duration, needs_repair: bool) -> bool {
        let (age, is_outdated) = (now - self.checkpoint_at, self.changed_at > self.checkpoint_at);
        age >= interval
            && (is_outdated || needs_repair || !self.is_idle(now) || age >= self.idle_after * IDLE_CHECKPOINT_AFTER)
    }

    pub(super) fn note_upload(&mut self, captured_at: Instant, is_checkpoint: bool) {
        self.uploaded_at = captured_at;
        if is_checkpoint {
            self.checkpoint_at = captured_at;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds of the segments and of the checkpoints, with the default settings.
    fn uploads(seconds: u64, writes: &[u64]) -> (Vec<u64>, Vec<u64>) {
        let start = Instant::now();
        let (mut pace, mut segments, mut checkpoints) = (Pace::new(Duration::from_secs(300), start), vec![], vec![]);
        for second in (5..=seconds).step_by(5) {
            let now = start + Duration::from_secs(second);
            if writes.contains(&second) {
                pace.note_change(now);
            }
            if pace.is_segment_due(now) {
                let is_checkpoint = pace.is_checkpoint_due(now, Duration::from_secs(225), false);
                pace.note_upload(now, is_checkpoint);
                segments.push(second);
                checkpoints.extend(is_checkpoint.then_some(second));
            }
        }
        (segments, checkpoints)
    }

    #[test]
    fn an_idle_group_uploads_every_four_minutes_and_its_next_write_at_once() {
        let (mut segments, checkpoints) = uploads(1010, &[1000]);
        segments.retain(|second| *second >= 290);
        assert_eq!(segments, [290, 295, 535, 775, 1000, 1005, 1010]);
        assert_eq!(checkpoints, [225, 1000]);
    }

    #[test]
    fn an_idle_journal_gets_a_checkpoint_every_six_hours() {
        assert_eq!(uploads(13 * 3600, &[]).1, [225, 21895, 43495]);
    }
}
