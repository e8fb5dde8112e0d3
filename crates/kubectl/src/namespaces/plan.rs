//! Decides what happens to each PVC of a namespace.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::k8s::backup::RESTORING;
use ballast_api::k8s::backup_source::LatestBackup;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use super::args::RestoreNamespace;
use super::backups::Listing;
use super::names;
use super::requests::{Request, State};

/// One PVC that has a backup.
pub(super) struct Item {
    pub(super) backup: LatestBackup,
    pub(super) class: String,
    pub(super) state: State,
    pub(super) percent: i64,
    pub(super) message: String,
    /// The name of its VolumeRestore or VolumeStandby; empty if it has none.
    pub(super) request: String,
    /// The uid of a finished request that has that name.
    pub(super) replaces: Option<String>,
}

impl Item {
    pub(super) fn fail(&mut self, message: impl Into<String>) {
        self.state = State::Failed;
        self.message = message.into();
    }

    pub(super) fn update(&mut self, request: &Request) {
        self.state = if request.has_stopped { State::Failed } else { request.state };
        self.percent = request.percent;
        self.message.clone_from(&request.message);
        self.request.clone_from(&request.name);
        if let Some(instant) = &request.instant {
            self.backup.snapshot_time.clone_from(instant);
        }
        if let Some(class) = &request.class {
            self.class.clone_from(class);
        }
    }

    /// The first PVC of its group, or the PVC itself.
    pub(super) fn group(&self) -> &str {
        if self.backup.group.is_empty() { &self.backup.name } else { &self.backup.group }
    }
}

pub(super) struct Plan {
    pub(super) namespace: String,
    pub(super) namespace_exists: bool,
    /// Sorted by name.
    pub(super) items: Vec<Item>,
}

/// What a namespace holds. The PVCs are listed last, so they include each that a request has recorded.
#[derive(Default)]
pub(super) struct Existing {
    pub(super) requests: Vec<Request>,
    pub(super) claims: Vec<PersistentVolumeClaim>,
}

impl Existing {
    fn has_claim_of(&self, request: &Request) -> bool {
        self.claims.iter().any(|claim| claim.metadata.uid.as_ref() == Some(&request.claim_uid))
    }

    /// The requests that this command continues. A finished one counts while its PVC exists.
    fn resumed(&self) -> Vec<&Request> {
        let same = self.requests.iter().filter(|request| request.has_same_source);
        same.filter(|request| !request.is_finished() || self.has_claim_of(request)).collect()
    }

    fn was_restored(&self, claim: &str) -> bool {
        self.requests.iter().any(|request| request.claim == claim && request.state == State::Restored)
    }
}

impl Plan {
    pub(super) fn new(args: &RestoreNamespace, namespace: &str, listing: Listing, existing: &Existing) -> Self {
        let resumed = existing.resumed();
        let mut items: Vec<Item> =
            listing.latest.iter().map(|latest| decide(args, latest, existing, &resumed)).collect();
        items.sort_by(|a, b| a.backup.name.cmp(&b.backup.name));
        name_requests(args, &mut items, &existing.requests);
        Self { namespace: namespace.to_owned(), namespace_exists: listing.namespace_exists, items }
    }

    pub(super) fn count(&self, state: State) -> usize {
        self.items.iter().filter(|item| item.state == state).count()
    }

    pub(super) fn warnings(&self, args: &RestoreNamespace) -> Vec<String> {
        let (namespace, mut warnings) = (&self.namespace, Vec::new());
        // What determines each member's data: its standby, its backup's instant, or nothing that is known.
        let mut origins = BTreeMap::<&str, BTreeSet<Option<&str>>>::new();
        for item in &self.items {
            let origin = match item.state {
                State::Failed => continue,
                State::Skipped => None,
                _ if args.follow => Some(item.request.as_str()),
                _ => Some(item.backup.snapshot_time.as_str()),
            };
            origins.entry(item.group()).or_default().insert(origin);
        }
        for (group, _) in origins.iter().filter(|(_, origins)| origins.len() > 1) {
            warnings.push(format!(
                "the group of PVC {namespace}/{group} is split: some of its PVCs exist already, and may show another \
                 instant than the others"
            ));
        }
        let skipped = self.count(State::Skipped);
        if skipped > 0 {
            let all = self.items.len();
            warnings.push(format!("namespace {namespace}: {skipped} of {all} PVCs exist already, and get no data"));
        }
        if !args.follow && self.items.iter().any(|item| item.state == State::Planned && item.backup.continuous) {
            warnings.push(format!(
                "continuous backups of namespace {namespace} have newer data than a restore gives; to get it, use \
                 --follow instead, and promote the standbys"
            ));
        }
        warnings
    }
}

fn decide(args: &RestoreNamespace, latest: &LatestBackup, existing: &Existing, resumed: &[&Request]) -> Item {
    let (name, kind) = (latest.name.as_str(), args.kind());
    let own = resumed.iter().copied().find(|request| request.claim == name);
    let chosen = match own {
        Some(own) => own.chosen.iter().find(|chosen| chosen.name == name),
        // The PVC has been lost again since. The group's earlier choice may be months old.
        None if existing.was_restored(name) => None,
        None => resumed.iter().flat_map(|request| &request.chosen).find(|chosen| chosen.name == name),
    };
    let backup = chosen.unwrap_or(latest);
    let new_class = args.new_class(&backup.storage_class_name);
    let mut item = Item {
        backup: backup.clone(),
        class: new_class.clone().unwrap_or_else(|| backup.storage_class_name.clone()),
        state: State::Planned,
        percent: 0,
        message: String::new(),
        request: String::new(),
        replaces: None,
    };
    if let Some(own) = own {
        item.class.clone_from(&backup.storage_class_name);
        item.update(own);
        if own.claim_uid.is_empty() && new_class.is_some_and(|class| class != item.class) {
            item.fail(format!("{kind} {} has another class; delete it, and repeat this command", own.name));
        } else if own.state == State::Standby && !existing.has_claim_of(own) {
            item.fail(format!("{kind} {} has lost this PVC", own.name));
        } else if own.state == State::Restored && args.follow {
            item.state = State::Skipped;
            item.message = String::from("the PVC was promoted, and follows no backups");
        } else if own.state == State::Restored {
            item.message = String::from("an earlier run restored it; this run has not changed it");
        }
    } else if let Some(claim) = existing.claims.iter().find(|claim| claim.metadata.name.as_deref() == Some(name)) {
        if claim.annotations().contains_key(RESTORING) {
            item.fail("the PVC exists, but another restore or a standby has not released it");
        } else {
            item.state = State::Skipped;
            item.message = String::from("the PVC exists already");
        }
    } else if !backup.problem.is_empty() {
        item.fail(backup.problem.as_str());
    } else if item.class.is_empty() {
        item.fail(format!("backup {} names no StorageClass; create a {kind} that does", backup.stored_name));
    } else if backup.stored_name != latest.stored_name {
        item.message = String::from("not the latest backup: an earlier run chose this instant for the group");
    }
    item
}

fn name_requests(args: &RestoreNamespace, items: &mut [Item], existing: &[Request]) {
    let mut standbys = BTreeMap::<String, String>::new();
    for item in items.iter_mut().filter(|item| item.state == State::Planned) {
        let name = if args.follow {
            standbys.entry(item.group().to_owned()).or_insert_with(|| names::standby(&item.backup.name)).clone()
        } else {
            names::restore(&item.backup.name)
        };
        match existing.iter().find(|request| request.name == name) {
            Some(other) if !other.is_own || !other.is_finished() => {
                item.fail(format!("another {} has the name {name}", args.kind()));
            }
            finished => {
                item.replaces = finished.map(|request| request.uid.clone());
                item.request = name;
            }
        }
    }
}
