//! The record of an export: a small backup that describes the PVC and names the backup with its data.
//!
//! ```text
//! export.NAMESPACE.PVC.HASH.NUMBER          the data
//! export.NAMESPACE.PVC.HASH.NUMBER.claim    the record, written once the data is verified
//! ```
//!
//! The record with a PVC's highest number is its export. No command deletes or replaces a record.

use std::collections::BTreeMap;

use ballast_api::k8s::class::csi::is_object_name;
use ballast_api::k8s::quantity::parse_bytes;
use ballast_backup::volume::{MAX_IO, SnapshotInfo};
use ballast_backup::{BackupName, CreateRequest, Digest, Repository};
use ballast_mover::export::Summary;
use ballast_overview::kubernetes::is_namespace_name;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, OwnerReference};
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::mover::managers;

const VERSION: u32 = 1;
const PREFIX: &str = "export.";
const SUFFIX: &str = ".claim";
/// An API server stores no larger objects than the two that a record describes.
const MAX_BYTES: u64 = 4 << 20;
const OLD_CLASS: &str = "volume.beta.kubernetes.io/storage-class";

type Strings = BTreeMap<String, String>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) version: u32,
    pub(super) exported_ms: u64,
    pub(super) claim: Claim,
    pub(super) data: Summary,
}

/// A PVC, with all of its annotations. A restore decides which of them still apply.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) labels: Strings,
    pub(super) annotations: Strings,
    pub(super) namespace_labels: Strings,
    pub(super) namespace_annotations: Strings,
    pub(super) class: Option<String>,
    pub(super) access_modes: Vec<String>,
    pub(super) is_block: bool,
    /// In bytes.
    pub(super) request: u64,
    /// In bytes.
    pub(super) capacity: u64,
    #[serde(default)]
    pub(super) owners: Vec<OwnerReference>,
    #[serde(default)]
    pub(super) managers: Vec<ManagedFieldsEntry>,
    /// The application's PVC, if this one holds the data of its NFS server.
    pub(super) serves: Option<Box<Claim>>,
}

impl Claim {
    /// The claims through which a pod can change the data.
    pub(super) fn with_served(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(self.serves.as_deref())
    }

    /// Whether a restore of either gives the data to the same PVC and owners.
    pub(super) fn has_destination_of(&self, other: &Self) -> bool {
        let [own, other] = [self, other].map(|claim| claim.serves.as_deref().unwrap_or(claim));
        own.uid == other.uid && own.owners == other.owners
    }

    /// The CSI attacher refuses ReadWriteOnce with ReadOnlyMany, unless there is also ReadWriteMany.
    pub(super) fn attachable_modes(&self) -> Vec<&str> {
        let mut modes: Vec<&str> = self.access_modes.iter().map(String::as_str).collect();
        if modes.contains(&"ReadWriteOnce") && !modes.contains(&"ReadWriteMany") {
            modes.retain(|mode| *mode != "ReadOnlyMany");
        }
        modes
    }

    pub(super) fn of(claim: &PersistentVolumeClaim, namespace: &Namespace) -> Self {
        let spec = claim.spec.clone().unwrap_or_default();
        let request = spec.resources.and_then(|resources| resources.requests);
        let capacity = claim.status.clone().and_then(|status| status.capacity);
        let [request, capacity] = [request, capacity].map(|list| parse_bytes(&list?.get("storage")?.0).ok());
        Self {
            namespace: claim.namespace().unwrap_or_default(),
            name: claim.name_any(),
            uid: claim.uid().unwrap_or_default(),
            labels: claim.labels().clone(),
            annotations: claim.annotations().clone(),
            namespace_labels: namespace.labels().clone(),
            namespace_annotations: namespace.annotations().clone(),
            class: claim
                .annotations()
                .get(OLD_CLASS)
                .cloned()
                .or(spec.storage_class_name)
                .filter(|name| !name.is_empty()),
            access_modes: spec.access_modes.unwrap_or_default(),
            is_block: spec.volume_mode.as_deref() == Some("Block"),
            request: request.unwrap_or_default(),
            capacity: capacity.unwrap_or_default(),
            owners: claim.owner_references().to_vec(),
            managers: managers::saved(claim),
            serves: None,
        }
    }

    pub(super) fn title(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    /// Stands for the claim in names that cannot hold all of its own.
    pub(super) fn hash(&self) -> String {
        let mut digest = Digest::default();
        digest.update(0, self.title().as_bytes());
        digest.finish()[..12].to_owned()
    }

    /// The start of the names of its backups.
    pub(super) fn stem(&self) -> String {
        let start = &self.name[..self.name.floor_char_boundary(100)];
        format!("{PREFIX}{}.{start}.{}", self.namespace, self.hash())
    }
}

/// One export of a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Name {
    pub(super) stem: String,
    pub(super) number: u32,
}

impl Name {
    pub(super) fn data(&self) -> Result<BackupName, Error> {
        Ok(format!("{}.{}", self.stem, self.number).parse()?)
    }

    pub(super) fn record(&self) -> Result<BackupName, Error> {
        Ok(format!("{}.{}{SUFFIX}", self.stem, self.number).parse()?)
    }

    /// Also returns whether it is a record's name.
    pub(super) fn parse(backup: &str) -> Option<(Self, bool)> {
        let (stem, digits) = backup.strip_suffix(SUFFIX).unwrap_or(backup).rsplit_once('.')?;
        let number = digits.parse::<u32>().ok().filter(|number| number.to_string() == digits)?;
        stem.starts_with(PREFIX).then(|| (Self { stem: stem.to_owned(), number }, backup.ends_with(SUFFIX)))
    }

    /// The claim's namespace, and its name if that has at most 100 bytes.
    pub(super) fn claim(&self) -> (&str, &str) {
        let inner = self.stem.strip_prefix(PREFIX).and_then(|rest| rest.rsplit_once('.'));
        inner.and_then(|(both, _)| both.split_once('.')).unwrap_or_default()
    }
}

/// The newest export of each claim, by stem.
pub(super) fn newest(backups: &[BackupName]) -> BTreeMap<String, Name> {
    let mut records: Vec<Name> = backups
        .iter()
        .filter_map(|name| Name::parse(name.as_str()))
        .filter(|found| found.1)
        .map(|found| found.0)
        .collect();
    records.sort_by_key(|name| name.number);
    records.into_iter().map(|name| (name.stem.clone(), name)).collect()
}

impl Record {
    pub(super) fn new(claim: Claim, data: Summary) -> Self {
        Self { version: VERSION, exported_ms: jiff::Timestamp::now().as_millisecond().unsigned_abs(), claim, data }
    }

    /// The record with the claim that a restore creates.
    pub(super) fn for_restore(mut self) -> Self {
        if let Some(served) = self.claim.serves.take() {
            // Such a volume is expanded through its backing PVC alone.
            self.claim = Claim { capacity: served.capacity.max(self.claim.capacity), ..*served };
        }
        self
    }

    /// What the export has left out of a file system, and what its restore needs.
    pub(super) fn warnings(&self) -> Vec<String> {
        self.data.tree.iter().flat_map(|tree| tree.caveats.warnings()).collect()
    }

    /// The space that one replica of the data needs.
    pub(super) async fn data_bytes(&self, repository: &Repository) -> Result<u64, Error> {
        match &self.data.tree {
            Some(tree) => Ok(tree.space),
            None => Ok(repository.describe(&self.data.backup).await?.data_bytes),
        }
    }

    /// Its names go into the paths of requests, so they are checked.
    pub(super) fn decode(bytes: &[u8], name: &Name) -> Result<Self, &'static str> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let json = &bytes[..bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)];
        if serde_json::from_slice(json).is_ok_and(|found: Versioned| found.version > VERSION) {
            return Err("a newer release wrote it; upgrade Ballast");
        }
        let is_valid = |Self { claim, data, .. }: &Self| {
            claim.stem() == name.stem
                && claim.with_served().all(|each| {
                    is_namespace_name(&each.namespace)
                        && is_object_name(&each.name)
                        && each.is_block == data.tree.is_none()
                })
        };
        serde_json::from_slice(json).ok().filter(is_valid).ok_or("it is not a valid record")
    }

    pub(super) async fn load(repository: &Repository, name: &Name) -> Result<Self, Error> {
        let backup = repository.describe(&name.record()?).await?;
        let invalid = |why| Error::Export(format!("cannot use backup {}: {why}", backup.name));
        if backup.snapshot.size > MAX_BYTES {
            return Err(invalid("it is too large for a record"));
        }
        let (mut reader, mut bytes) = (repository.reader(&backup).await?, Vec::new());
        while let Some((_, data)) = reader.next().await? {
            bytes.extend_from_slice(&data);
        }
        Self::decode(&bytes, name).map_err(invalid)
    }

    /// Completes the export, and reads the record back.
    pub(super) async fn store(&self, repository: &Repository, name: &Name) -> Result<(), Error> {
        // The pods may have reached another server than this process.
        if repository.describe(&self.data.backup).await?.digest() != Some(&self.data.digest) {
            return Err(Error::Export(format!("backup {} was replaced after its verification", self.data.backup)));
        }
        let (request, json) = (CreateRequest::new(name.record()?), serde_json::to_vec(self)?);
        let mut request = request.with_content("claim");
        // Releases without exports refuse to restore this mode.
        request.labels.insert(String::from("volumeMode"), String::from("Record"));
        let snapshot = SnapshotInfo {
            volume_id: request.name.to_string(),
            volume_name: self.claim.title(),
            snapshot_id: self.exported_ms.to_string(),
            snapshot_name: String::from("export"),
            taken_ms: self.exported_ms,
            size: 0,
        };
        let chunks = futures_util::stream::iter(json.chunks(MAX_IO as usize).map(|chunk| Ok(chunk.to_vec().into())));
        Box::pin(repository.create_from_stream(&request, &snapshot, chunks, &|_| {})).await?;
        match Self::load(repository, name).await? == *self {
            true => Ok(()),
            false => Err(Error::Export(format!("backup {} reads back with other content", request.name))),
        }
    }
}
