//! Chooses the exports that a restore uses.

use std::collections::{BTreeMap, BTreeSet};

use ballast_backup::Repository;

use super::nfs::BACKING_PREFIX;
use super::record::{Claim, Name, Record, newest};
use crate::error::Error;
use crate::text::wrap;

/// An export that is damaged, incomplete or ambiguous.
pub(super) struct Failure {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) error: Error,
}

#[derive(Default)]
pub(super) struct Selection {
    /// One for each PVC to create.
    pub(super) records: Vec<Record>,
    pub(super) failures: Vec<Failure>,
    pub(super) remarks: String,
}

impl Selection {
    /// No `claims` means all of them, and so does no `namespace`.
    pub(super) async fn read(
        repository: &Repository,
        claims: &[String],
        namespace: Option<&str>,
    ) -> Result<Self, Error> {
        let (complete, unfinished) = (repository.names().await?, repository.list().await?.incomplete);
        let names = complete.iter().chain(unfinished.iter().map(|backup| &backup.name));
        let mut names: Vec<Name> = names.filter_map(|name| Some(Name::parse(name.as_str())?.0)).collect();
        names.sort_by(|one, other| one.stem.cmp(&other.stem).then(other.number.cmp(&one.number)));
        names.dedup_by(|next, latest| next.stem == latest.stem);
        let newest = newest(&complete);
        let is_within = |within: &str| namespace.is_none_or(|namespace| namespace == within);
        let is_wanted =
            |claim: &Claim| is_within(&claim.namespace) && (claims.is_empty() || claims.contains(&claim.name));
        let mut selection = Self::default();
        let mut found = BTreeSet::new();
        let mut by_destination = BTreeMap::<String, Vec<Record>>::new();
        for latest in names {
            let (within, start) = latest.claim();
            let is_named = is_within(within)
                && (claims.is_empty() || claims.iter().any(|name| name.get(..100).unwrap_or(name) == start));
            // Only its record tells which PVC a backing PVC serves.
            if !is_named && !start.starts_with(BACKING_PREFIX) {
                continue;
            }
            let record = match newest.get(&latest.stem) {
                Some(name) => Record::load(repository, name).await,
                None => Err(Error::Export(String::from("its export was never completed"))),
            };
            match record {
                Ok(record) if record.claim.with_served().any(is_wanted) => {
                    if newest.get(&latest.stem) != Some(&latest) {
                        selection.warn(&format!("a later export of {within}/{start} was begun and never completed"));
                    }
                    found.extend(record.claim.with_served().map(|claim| claim.name.clone()));
                    let record = record.for_restore();
                    by_destination.entry(record.claim.title()).or_default().push(record);
                }
                Ok(_) => {}
                Err(error) if is_named => {
                    found.insert(start.to_owned());
                    selection.failures.push(Failure { namespace: within.to_owned(), name: start.to_owned(), error });
                }
                Err(error) => selection.warn(&format!("{within}/{start} may hold the data of a selected PVC: {error}")),
            }
        }
        by_destination.into_values().for_each(|records| selection.choose(records));
        let place =
            namespace.map(|namespace| format!(" from namespace {namespace}; -A selects all")).unwrap_or_default();
        match claims.iter().find(|name| !found.contains(*name)) {
            Some(name) => Err(Error::NoMatch(format!("the repository has no export of PVC {name}{place}"))),
            None if found.is_empty() => Err(Error::NoMatch(format!("the repository has no export{place}"))),
            None => Ok(selection),
        }
    }

    fn warn(&mut self, text: &str) {
        self.remarks += &wrap(0, &format!("Warning: {text}"));
    }

    /// An NFS volume may have been exported both through its own PVC and through its backing PVC.
    fn choose(&mut self, mut records: Vec<Record>) {
        records.sort_by_key(|record| record.exported_ms);
        let Some(last) = records.pop() else { return };
        // An empty PVC that was recreated must not supersede the only copy.
        match records.iter().find(|other| other.claim.uid != last.claim.uid) {
            None => self.records.push(last),
            Some(other) => {
                let error = Error::Export(format!(
                    "backups {} and {} are exports of different PVCs with this name; delete all backups of the wrong one",
                    other.data.backup, last.data.backup
                ));
                self.failures.push(Failure { namespace: last.claim.namespace, name: last.claim.name, error });
            }
        }
    }
}
