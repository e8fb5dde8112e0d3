//! Chooses the latest backup of each PVC of a namespace.
//!
//! A *set* is the backups of one group snapshot, or a single backup. Each PVC gets its backup from the newest
//! usable set that has one. Backups record their group's schedule and size. Those of earlier releases do not, and
//! form a set if they have the same instant.

use std::collections::BTreeMap;

use ballast_backup::{BackupInfo, BackupName};
use ballast_standby::{Catalog, Error};

use super::claim::{self, key};
use super::{names, origin};

/// The assumed interval of a group that has run only once.
const DEFAULT_INTERVAL_MS: u64 = 24 * 3600 * 1000;

/// The backup to restore.
#[derive(Clone, Debug)]
pub(crate) struct Latest {
    pub(crate) backup: BackupInfo,
    /// The first of the PVCs that share this instant; empty if there is only this one.
    pub(crate) group: String,
    pub(crate) is_continuous: bool,
}

/// Why no backup of a PVC can be chosen.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Problem {
    #[error("the manifest of backup {0} is damaged; restore an older backup by its name")]
    Damaged(String),
    #[error("{0}")]
    Origin(String),
    #[error(
        "its newest backup is of a volume that was never used, and {0} is of an earlier one; restore one by its name"
    )]
    Unused(String),
    #[error("no backup of its group has all members; restore a backup by its name")]
    Incomplete,
    #[error("no backup can be chosen for PVC {0}, which is in the same group")]
    Member(String),
}

/// By the PVC's name.
pub(crate) type Choices = BTreeMap<String, Result<Latest, Problem>>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind<'a> {
    Single(&'a str),
    Unrecorded,
    Group { schedule: &'a str, size: usize },
}

/// A set's instant and kind.
type Id<'a> = (u64, Kind<'a>);
type Members<'a> = BTreeMap<&'a str, &'a BackupInfo>;

#[derive(Default)]
struct Group<'a> {
    newest_complete: Option<Id<'a>>,
    last_run_ms: Option<u64>,
    longest_interval_ms: Option<u64>,
}

impl Group<'_> {
    /// A group that has missed two runs counts as dissolved.
    fn is_active_at(&self, instant_ms: u64) -> bool {
        let idle_ms = instant_ms.saturating_sub(self.last_run_ms.unwrap_or_default());
        idle_ms / 2 < self.longest_interval_ms.unwrap_or(DEFAULT_INTERVAL_MS)
    }
}

#[derive(Default)]
struct History<'a> {
    /// The backups of each PVC, oldest first.
    claims: BTreeMap<&'a str, Vec<&'a BackupInfo>>,
    sets: BTreeMap<Id<'a>, Members<'a>>,
    /// By schedule.
    groups: BTreeMap<&'a str, Group<'a>>,
}

fn id<'a>(name: &'a str, backup: &'a BackupInfo) -> Id<'a> {
    let kind = match backup.labels.get(key::GROUP).map(|label| claim::parse_group(label)) {
        None => Kind::Unrecorded,
        Some(None) => Kind::Single(name),
        Some(Some((schedule, size))) => Kind::Group { schedule, size },
    };
    (backup.snapshot.taken_ms, kind)
}

impl<'a> History<'a> {
    fn new(namespace: &str, catalog: &'a Catalog) -> Self {
        let is_own = |backup: &&BackupInfo| names::owner(backup.name.as_str()) == Some(namespace);
        let mut backups: Vec<_> = catalog.backups().filter(is_own).collect();
        backups.sort_by_key(|backup| backup.snapshot.taken_ms);
        let mut history = Self::default();
        for backup in backups {
            if let (Some(name), None) = (backup.labels.get(key::CLAIM), backup.content()) {
                history.claims.entry(name.as_str()).or_default().push(backup);
                history.sets.entry(id(name, backup)).or_default().insert(name.as_str(), backup);
            }
        }
        for (&(instant_ms, kind), members) in &history.sets {
            let Kind::Group { schedule, size } = kind else { continue };
            let group = history.groups.entry(schedule).or_default();
            let interval_ms = group.last_run_ms.replace(instant_ms).map(|previous| instant_ms - previous);
            group.longest_interval_ms = group.longest_interval_ms.max(interval_ms);
            if members.len() >= size {
                group.newest_complete = Some((instant_ms, kind));
            }
        }
        history
    }

    fn is_usable(&self, (instant_ms, kind): Id<'a>, members: &Members<'a>) -> bool {
        match kind {
            // A set before the newest complete one serves only former members, so it may have gaps.
            Kind::Group { schedule, .. } => {
                self.groups[schedule].newest_complete.is_some_and(|set| instant_ms <= set.0)
            }
            Kind::Single(name) => !self.is_in_group(name, members[name]),
            Kind::Unrecorded => !members.keys().any(|name| self.lacks_partner(name, instant_ms)),
        }
    }

    /// Whether the volume of this single backup was also a member of a group at that time.
    fn is_in_group(&self, name: &str, single: &BackupInfo) -> bool {
        let active = self.groups.values().filter(|group| group.is_active_at(single.snapshot.taken_ms));
        active
            .filter_map(|group| self.sets[&group.newest_complete?].get(name))
            .any(|member| member.snapshot.volume_id == single.snapshot.volume_id)
    }

    /// Whether another PVC's backups end with the set in which `name` was before this instant.
    fn lacks_partner(&self, name: &'a str, instant_ms: u64) -> bool {
        let previous = self.claims[name].iter().copied().rfind(|backup| backup.snapshot.taken_ms < instant_ms);
        let Some(previous) = previous else { return false };
        let mut newest = self.sets[&id(name, previous)].keys().filter_map(|partner| self.claims[*partner].last());
        newest.any(|backup| backup.snapshot.taken_ms == previous.snapshot.taken_ms)
    }

    /// Refuses `chosen` if a backup that is damaged, misdated or of a rival volume could be the better one.
    fn check(&self, namespace: &str, name: &str, chosen: &BackupInfo, damaged: &[BackupName]) -> Result<(), Problem> {
        let is_newer = |stored: &&str| {
            names::is_of(stored, namespace, name) && names::time(stored) >= names::time(chosen.name.as_str())
        };
        if let Some(stored) = damaged.iter().map(BackupName::as_str).rfind(is_newer) {
            return Err(Problem::Damaged(stored.to_owned()));
        }
        let backups = &self.claims[name];
        let is_unused = |backup: &BackupInfo| backup.labels.get(key::UNUSED).is_some_and(|label| label == "true");
        let earlier = backups.iter().rfind(|it| it.snapshot.volume_id != chosen.snapshot.volume_id && !is_unused(it));
        if let Some(earlier) = earlier.filter(|_| is_unused(chosen)) {
            return Err(Problem::Unused(earlier.name.to_string()));
        }
        let own: Catalog = backups.iter().copied().cloned().collect();
        let accepted =
            own.latest(&[origin::of(namespace, name)]).map_err(|error| Problem::Origin(error.to_string()))?;
        let newest_ms = backups.last().map_or(0, |backup| backup.snapshot.taken_ms);
        if accepted.iter().any(|backup| backup.snapshot.taken_ms < newest_ms) {
            return Err(Problem::Origin(Error::Clock(newest_ms).to_string()));
        }
        Ok(())
    }

    fn is_continuous(&self, name: &str, chosen: &BackupInfo) -> bool {
        let volume = &chosen.snapshot.volume_id;
        self.claims[name].iter().any(|backup| backup.snapshot.volume_id == *volume && backup.journal().is_some())
    }
}

/// Has an entry for every PVC of `namespace` with a backup in `catalog` or in `damaged`.
pub(crate) fn choose(namespace: &str, catalog: &Catalog, damaged: &[BackupName]) -> Choices {
    let history = History::new(namespace, catalog);
    let mut choices = Choices::new();
    for (set, members) in history.sets.iter().rev() {
        let mut open = members.clone();
        open.retain(|name, _| !choices.contains_key(*name));
        let Some(&first) = open.keys().next() else { continue };
        if !history.is_usable(*set, members) {
            continue;
        }
        let group = if open.len() > 1 { first } else { "" };
        let problems: BTreeMap<&str, Problem> = open
            .iter()
            .filter_map(|(name, backup)| Some((*name, history.check(namespace, name, backup, damaged).err()?)))
            .collect();
        for (name, backup) in open {
            let choice = match (problems.get(name), problems.keys().next()) {
                (Some(problem), _) => Err(problem.clone()),
                (None, Some(&other)) => Err(Problem::Member(other.to_owned())),
                (None, None) => {
                    let is_continuous = history.is_continuous(name, backup);
                    Ok(Latest { backup: backup.clone(), group: group.to_owned(), is_continuous })
                }
            };
            choices.insert(name.to_owned(), choice);
        }
    }
    for &name in history.claims.keys() {
        choices.entry(name.to_owned()).or_insert(Err(Problem::Incomplete));
    }
    for stored in damaged.iter().map(BackupName::as_str).filter(|stored| names::owner(stored) == Some(namespace)) {
        if let Some(name) = names::claim(stored) {
            choices.entry(name.to_owned()).or_insert_with(|| Err(Problem::Damaged(stored.to_owned())));
        }
    }
    choices.retain(|name, _| !names::is_temporary(name));
    choices
}

/// `None` only if the PVC has no backup. A damaged backup shows only the start of a long name.
pub(crate) fn find<'a>(choices: &'a Choices, name: &str) -> Result<Option<&'a Latest>, &'a Problem> {
    let truncated = choices.get(names::truncated(name)).filter(|choice| choice.is_err());
    choices.get(name).or(truncated).map(Result::as_ref).transpose()
}

#[cfg(test)]
mod tests {
    use ballast_backup::volume::SnapshotInfo;
    use jiff::Timestamp;

    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const SINGLE: Option<&str> = Some("");
    const TWO: Option<&str> = Some("hourly/2");
    const THREE: Option<&str> = Some("hourly/3");

    /// One backup for each letter. An upper-case letter is another volume under the same PVC name.
    fn run(hour: u64, volumes: &str, group: Option<&str>) -> Vec<BackupInfo> {
        let backup = |volume: char| {
            let (name, taken_ms) = (volume.to_lowercase().to_string(), hour * HOUR_MS);
            let time = Timestamp::from_millisecond(taken_ms.cast_signed()).unwrap();
            let mut labels = origin::of("shop", &name).labels;
            labels.extend(group.map(|group| (key::GROUP.to_owned(), group.to_owned())));
            let (volume_name, snapshot_id, snapshot_name) = Default::default();
            let volume_id = volume.to_string();
            BackupInfo {
                name: names::stored("shop", &name, time, "uid").parse().unwrap(),
                snapshot: SnapshotInfo { volume_id, volume_name, snapshot_id, snapshot_name, taken_ms, size: 4096 },
                labels,
                created_ms: taken_ms,
                base_snapshot_id: None,
                data_bytes: 0,
                uploaded_bytes: 0,
            }
        };
        volumes.chars().map(backup).collect()
    }

    /// For each PVC: its name, then the chosen hour and the group, or `!` for a problem.
    fn chosen(runs: &[Vec<BackupInfo>], damaged: &[BackupInfo]) -> String {
        let damaged: Vec<_> = damaged.iter().map(|backup| backup.name.clone()).collect();
        let catalog: Catalog = runs.concat().into_iter().collect();
        assert!(choose("sho", &catalog, &damaged).is_empty());
        let entries = choose("shop", &catalog, &damaged).into_iter().map(|(name, choice)| match choice {
            Ok(latest) => format!("{name}{}{}", latest.backup.snapshot.taken_ms / HOUR_MS, latest.group),
            Err(_) => format!("{name}!"),
        });
        entries.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_half_uploaded_group_falls_back_to_its_last_complete_instant() {
        for group in [TWO, None] {
            assert_eq!(chosen(&[run(1, "ab", group), run(2, "ab", group), run(3, "b", group)], &[]), "a2a b2a");
        }
        assert_eq!(chosen(&[run(1, "a", TWO)], &[]), "a!");
    }

    #[test]
    fn members_join_and_leave_a_group() {
        assert_eq!(chosen(&[run(1, "ab", TWO), run(2, "abc", THREE)], &[]), "a2a b2a c2a");
        assert_eq!(chosen(&[run(1, "ab", TWO), run(2, "ac", THREE)], &[]), "a1a b1a c!");
        assert_eq!(chosen(&[run(1, "c", THREE), run(2, "ab", TWO)], &[]), "a2a b2a c1");
        assert_eq!(chosen(&[run(1, "abc", None), run(2, "ab", None), run(3, "ab", None)], &[]), "a3a b3a c1");
    }

    #[test]
    fn a_single_backup_of_a_member_counts_only_after_the_group_has_stopped() {
        assert_eq!(chosen(&[run(1, "ab", TWO), run(2, "ab", TWO), run(3, "a", SINGLE)], &[]), "a2a b2a");
        assert_eq!(chosen(&[run(1, "ab", TWO), run(2, "ab", TWO), run(9, "a", SINGLE)], &[]), "a9 b2");
    }

    #[test]
    fn equal_instants_by_chance_form_no_group() {
        assert_eq!(chosen(&[run(1, "ab", SINGLE), run(2, "a", SINGLE)], &[]), "a2 b1");
        assert_eq!(chosen(&[run(1, "ab", None), run(2, "a", None), run(3, "b", None)], &[]), "a2 b3");
    }

    #[test]
    fn a_damaged_newest_manifest_is_a_problem_of_the_whole_group() {
        assert_eq!(chosen(&[run(1, "ab", TWO), run(2, "a", TWO)], &run(2, "bc", TWO)), "a! b! c!");
        assert_eq!(chosen(&[run(2, "ab", TWO)], &run(1, "b", TWO)), "a2a b2a");
    }

    #[test]
    fn an_empty_successor_does_not_replace_a_volume_with_data() {
        let (mut old, mut new) = (run(1, "a", SINGLE), run(2, "A", SINGLE));
        old[0].data_bytes = 4096;
        assert_eq!(chosen(&[old.clone(), new.clone()], &[]), "a!");
        new[0].base_snapshot_id = Some(String::from("expired"));
        assert_eq!(chosen(&[old.clone(), new.clone()], &[]), "a2");
        new[0].labels.insert(key::UNUSED.to_owned(), String::from("true"));
        assert_eq!(chosen(&[old, new], &[]), "a!");
    }

    #[test]
    fn rival_volumes_and_future_dates_are_problems() {
        assert_eq!(chosen(&[run(1, "ab", SINGLE), run(2, "AB", SINGLE), run(3, "a", SINGLE)], &[]), "a! b2");
        assert_eq!(chosen(&[run(1, "a", SINGLE), run(9_000_000, "a", SINGLE)], &[]), "a!");
    }
}
