//! The decisions of `ballast backup create`, without I/O: what to resume, and which snapshots to delete.

use ballast_local::report::SnapshotReport;
use jiff::Timestamp;

/// A backup of the volume in the repository.
pub(super) struct Known {
    pub(super) name: String,
    pub(super) snapshot_id: String,
    pub(super) is_complete: bool,
}

/// Names the snapshots that are taken for one repository: `backup-TAG-YYYYMMDD-HHMMSS.mmm`.
pub(super) struct Automatic {
    /// New snapshots get the first.
    prefixes: Vec<String>,
}

impl Automatic {
    pub(super) fn new(repository_tags: &[impl AsRef<str>]) -> Self {
        assert!(!repository_tags.is_empty());
        Self { prefixes: repository_tags.iter().map(|tag| format!("backup-{}-", tag.as_ref())).collect() }
    }

    /// The temporary snapshots of `ballast volume export`.
    pub(super) fn for_exports() -> Self {
        Self { prefixes: vec![String::from("ballast-export-")] }
    }

    pub(super) fn name(&self, now: Timestamp) -> String {
        format!("{}{}", self.prefixes[0], now.strftime("%Y%m%d-%H%M%S%.3f"))
    }

    pub(super) fn includes(&self, snapshot: &SnapshotReport) -> bool {
        let shape = |time: &str| time.replace(|c: char| c.is_ascii_digit(), "0");
        let mut times = self.prefixes.iter().filter_map(|prefix| snapshot.name.strip_prefix(prefix));
        times.any(|time| shape(time) == "00000000-000000.000")
    }

    /// The incomplete backup that a command with these arguments continues, and its snapshot. Of
    /// several, it is the one with the newest snapshot. `snapshots` are oldest first. A backup that a
    /// complete one has overtaken is resumed only on request.
    pub(super) fn resumable<'a>(
        &self,
        snapshots: &'a [SnapshotReport],
        backups: &'a [Known],
        name: Option<&str>,
        snapshot_name: Option<&str>,
    ) -> Option<(&'a Known, &'a SnapshotReport)> {
        let is_meant = |snapshot: &&SnapshotReport| match snapshot_name {
            Some(wanted) => snapshot.name == wanted,
            None => self.includes(snapshot),
        };
        let is_backed_up = |snapshot: &SnapshotReport| {
            backups.iter().any(|known| known.is_complete && known.snapshot_id == snapshot.id)
        };
        let newest = snapshots.iter().rposition(is_backed_up).filter(|_| name.is_none() && snapshot_name.is_none());
        snapshots[newest.map_or(0, |at| at + 1)..].iter().rev().filter(is_meant).find_map(|snapshot| {
            let mut unfinished = backups.iter().filter(|known| !known.is_complete && known.snapshot_id == snapshot.id);
            Some((unfinished.find(|known| name.is_none_or(|name| known.name == name))?, snapshot))
        })
    }

    /// The automatic snapshots that are neither the next backup's base nor needed to resume one.
    pub(super) fn obsolete<'a>(&self, snapshots: &'a [SnapshotReport], backups: &[Known]) -> Vec<&'a SnapshotReport> {
        let has = |snapshot: &SnapshotReport, complete: bool| {
            backups.iter().any(|known| known.snapshot_id == snapshot.id && known.is_complete == complete)
        };
        let mut automatic: Vec<_> = snapshots.iter().filter(|snapshot| self.includes(snapshot)).collect();
        if let Some(base) = automatic.iter().rposition(|snapshot| has(snapshot, true)) {
            automatic.remove(base);
        }
        automatic.retain(|snapshot| !has(snapshot, false));
        automatic
    }
}

/// Starts the names of the backups that `ballast backup ship` creates, resumes and expires.
pub(super) fn checkpoint_prefix(volume: &str) -> String {
    format!("{volume}.ship.")
}

/// `VOLUME-YYYYMMDD-HHMMSS`, with a number after it if that is taken.
pub(super) fn default_name(volume: &str, now: Timestamp, is_taken: impl Fn(&str) -> bool) -> String {
    let plain = format!("{volume}-{}", now.strftime("%Y%m%d-%H%M%S"));
    let numbered = (2..u32::MAX).map(|number| format!("{plain}-{number}"));
    [plain.clone()].into_iter().chain(numbered).find(|name| !is_taken(name)).unwrap_or_default()
}

/// The name under which a shipper keeps its snapshots for the repository with this tag.
pub(super) fn stream(repository_tag: &str) -> String {
    format!("local-{repository_tag}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// The ids 0 to 3 are automatic snapshots. 4 belongs to another repository, 5 and 6 to the user.
    fn snapshots(automatic: &Automatic) -> Vec<SnapshotReport> {
        let others = [Automatic::new(&["other"]).name(at(4)), "backup-tag-mine".to_owned(), "nightly".to_owned()];
        let names = (0..4).map(|second| automatic.name(at(second))).chain(others);
        let report = |(id, name): (usize, String)| SnapshotReport {
            name,
            id: id.to_string(),
            taken_ms: 0,
            size_bytes: 0,
            mapped_bytes: 0,
            unique_bytes: None,
        };
        names.enumerate().map(report).collect()
    }

    fn known(backups: &[(&str, u8, bool)]) -> Vec<Known> {
        let known = |&(name, id, is_complete): &(&str, u8, bool)| Known {
            name: name.to_owned(),
            snapshot_id: id.to_string(),
            is_complete,
        };
        backups.iter().map(known).collect()
    }

    #[test]
    fn only_unneeded_automatic_snapshots_are_deleted() {
        let automatic = Automatic::new(&["tag"]);
        let snapshots = snapshots(&automatic);
        let obsolete = |backups: &[(&str, u8, bool)]| -> Vec<&str> {
            automatic.obsolete(&snapshots, &known(backups)).iter().map(|snapshot| snapshot.id.as_str()).collect()
        };
        assert_eq!(obsolete(&[]), ["0", "1", "2", "3"]);
        assert_eq!(obsolete(&[("a", 0, true), ("b", 1, true), ("c", 2, false), ("d", 6, true)]), ["0", "3"]);
    }

    #[test]
    fn a_rerun_resumes_only_what_the_same_arguments_began() {
        let automatic = Automatic::new(&["tag"]);
        let snapshots = snapshots(&automatic);
        let backups = known(&[("a", 1, false), ("b", 2, false), ("c", 3, true), ("d", 6, false), ("gone", 9, false)]);
        let resumed = |name, snapshot| {
            automatic.resumable(&snapshots, &backups, name, snapshot).map(|(known, _)| known.name.as_str())
        };
        assert_eq!(resumed(None, None), None, "a newer backup is complete");
        assert_eq!(automatic.resumable(&snapshots, &backups[..2], None, None).unwrap().0.name, "b");
        assert_eq!(resumed(Some("a"), None), Some("a"));
        assert_eq!(resumed(None, Some("nightly")), Some("d"));
        for name in ["c", "d", "gone", "new"] {
            assert_eq!(resumed(Some(name), None), None, "{name}");
        }
    }

    #[test]
    fn names_have_the_time() {
        assert_eq!(Automatic::new(&["tag"]).name(at(86_461)), "backup-tag-19700102-000101.000");
        assert_eq!(default_name("db", at(61), |_| false), "db-19700101-000101");
        assert_eq!(default_name("db", at(61), |name| name == "db-19700101-000101"), "db-19700101-000101-2");
    }
}
