//! Exports, checks and restores one volume. Each can be killed at any point and run again.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use ballast_backup::volume::SnapshotInfo;
use ballast_backup::{BackupInfo, BackupName, CreateRequest, Created, Progress, Repository};

use super::error::Error;
use super::extract::extract;
use super::stream::{Contents, chunks};
use super::survey::{stamp, survey};
use super::walk::{ADMISSION_MEMORY, MAX_MEMORY};
use super::{Summary, Verdict, archive, device, pax};
use crate::report::Reporter;

pub(super) struct Work<'a> {
    pub(super) repository: Repository,
    pub(super) volume: &'a Path,
    pub(super) reporter: &'a Reporter,
}

/// What a volume is to the export that it is compared with.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Source,
    Destination,
}

impl Work<'_> {
    /// What an earlier attempt uploaded is used only if the result passes the same comparison as a new copy.
    pub(super) async fn export(
        &self,
        name: &BackupName,
        record: &BackupName,
        claim: &str,
        uid: &str,
    ) -> Result<Summary, Error> {
        let (before, size) = match self.volume.is_dir() {
            true => stamp(self.volume, ADMISSION_MEMORY, self.reporter).map(|(stamp, size)| (Some(stamp), size))?,
            false => (None, device::len(self.volume)?),
        };
        let snapshot = SnapshotInfo {
            // Exports share no data, so each can be deleted on its own.
            volume_id: name.to_string(),
            volume_name: claim.to_owned(),
            snapshot_id: format!("{uid}.{}", before.clone().unwrap_or_else(|| size.to_string())),
            snapshot_name: String::from("export"),
            taken_ms: std::time::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64),
            size,
        };
        let mut may_retry = true;
        loop {
            let created = self.upload(name, record, &snapshot).await?;
            let result = match &before {
                Some(before) => self.verify_archive(&created.backup, before).await,
                None => self.verify_device(&created.backup, size).await,
            };
            match result {
                Err(error) if error.is_bad_copy() || matches!(error, Error::Changed) => {
                    self.discard(name, record).await?;
                    let was_reused = created.existed || created.resumed_bytes > 0;
                    if !(error.is_bad_copy() && was_reused && std::mem::take(&mut may_retry)) {
                        return Err(error);
                    }
                }
                result => return result,
            }
        }
    }

    async fn upload(&self, name: &BackupName, record: &BackupName, snapshot: &SnapshotInfo) -> Result<Created, Error> {
        match self.repository.describe(name).await {
            Ok(backup) if backup.snapshot.snapshot_id == snapshot.snapshot_id => {
                return Ok(Created { backup, existed: true, resumed_bytes: 0 });
            }
            Err(ballast_backup::Error::NotFound(_)) => {}
            Err(error) if !error.is_damage() => return Err(error.into()),
            _ => self.discard(name, record).await?,
        }
        self.reporter.stage("Uploading", snapshot.size, 0);
        let reported = AtomicU64::new(0);
        let progress =
            |at: Progress| self.reporter.add(at.done.saturating_sub(reported.fetch_max(at.done, Ordering::Relaxed)), 0);
        let mut request = CreateRequest::new(name.clone());
        // A VolumeRestore reads this label. Releases without exports refuse an archive because of it.
        let mode = if self.volume.is_dir() { "Archive" } else { "Block" };
        request.labels.insert(String::from("volumeMode"), mode.to_owned());
        Ok(if self.volume.is_dir() {
            let (request, archive) = (request.with_content("tar"), archive::create(self.volume));
            self.repository.create_from_stream(&request, snapshot, archive, &progress).await?
        } else {
            let device = tokio::fs::File::open(self.volume).await.map_err(Error::at(self.volume))?;
            self.repository.create_from_stream(&request, snapshot, chunks(device), &progress).await?
        })
    }

    async fn discard(&self, name: &BackupName, record: &BackupName) -> Result<(), Error> {
        match self.repository.describe(record).await {
            Err(ballast_backup::Error::NotFound(_)) => Ok(self.repository.delete(name, &|_| {}).await.map(drop)?),
            Err(error) => Err(error.into()),
            Ok(_) => Err(Error::Committed(record.clone())),
        }
    }

    async fn verify_archive(&self, backup: &BackupInfo, before: &str) -> Result<Summary, Error> {
        let mut contents = self.contents(backup, "Verifying").await?;
        let stored = pax::digests(async || Ok(contents.next().await?.map(|(_, data)| data))).await?;
        let tree = survey(self.volume, self.reporter);
        // A change explains any other failure.
        if stamp(self.volume, MAX_MEMORY, self.reporter)?.0 != before {
            return Err(Error::Changed);
        }
        let tree = tree?;
        if stored != tree.digests() {
            let what = if stored.contents == tree.contents { "attributes" } else { "names or data" };
            return Err(Error::Differs(format!("the archive has other {what}")));
        }
        let digest = backup.digest().unwrap_or_default().to_owned();
        Ok(Summary { backup: backup.name.clone(), digest, bytes: backup.snapshot.size, tree: Some(tree) })
    }

    async fn verify_device(&self, backup: &BackupInfo, bytes: u64) -> Result<Summary, Error> {
        self.contents(backup, "Verifying").await?.drain().await?;
        let digest = device::digest(self.volume, bytes, self.reporter)?;
        if backup.digest() != Some(&digest) || device::len(self.volume)? != bytes {
            return Err(Error::Differs(String::from("the device has changed; stop whatever writes to it")));
        }
        Ok(Summary { backup: backup.name.clone(), digest, bytes, tree: None })
    }

    pub(super) async fn check(&self, summary: &Summary) -> Result<Verdict, Error> {
        let verdict = match summary.tree {
            None if device::len(self.volume)? != summary.bytes => Verdict::ContentsDiffer,
            _ => self.compare(summary, Role::Source)?,
        };
        if verdict == Verdict::Same {
            self.contents(&self.describe(summary).await?, "Verifying").await?.drain().await?;
        }
        Ok(verdict)
    }

    pub(super) async fn restore(&self, summary: &Summary, ignore_attributes: bool) -> Result<Verdict, Error> {
        let backup = self.describe(summary).await?;
        let is_accepted = |verdict: &Verdict| {
            *verdict == Verdict::Same || (ignore_attributes && *verdict == Verdict::AttributesDiffer)
        };
        let mut complaints = String::new();
        if summary.tree.is_some() {
            // An earlier attempt may have been killed after the extraction.
            let directory = std::fs::File::open(self.volume).map_err(Error::at(self.volume))?;
            rustix::fs::syncfs(directory).map_err(Error::at(self.volume))?;
            if self.compare(summary, Role::Destination)? == Verdict::Same {
                return Ok(Verdict::Same);
            }
            let mut contents = self.contents(&backup, "Restoring").await?;
            let refused = extract(self.volume, async || Ok(contents.next().await?.map(|(_, data)| data))).await?;
            complaints = refused.map(|error| format!("First error: {error}")).unwrap_or_default();
        } else {
            device::fill(self.volume, summary.bytes, self.contents(&backup, "Restoring").await?).await?;
        }
        match self.compare(summary, Role::Destination)? {
            verdict if is_accepted(&verdict) => Ok(verdict),
            Verdict::AttributesDiffer => Err(Error::Attributes(complaints)),
            _ => Err(Error::Differs(format!("the restored data fails its digest. {complaints}"))),
        }
    }

    fn compare(&self, summary: &Summary, role: Role) -> Result<Verdict, Error> {
        let (has_contents, has_attributes) = match &summary.tree {
            Some(wanted) => {
                let found = survey(self.volume, self.reporter)?;
                // A node's security module may label new files. On the source, what the export lacks would be lost.
                let has_security =
                    found.security == wanted.security || (role == Role::Destination && wanted.security.is_none());
                (found.contents == wanted.contents, found.attributes == wanted.attributes && has_security)
            }
            None => (device::digest(self.volume, summary.bytes, self.reporter)? == summary.digest, true),
        };
        Ok(match (has_contents, has_attributes) {
            (true, true) => Verdict::Same,
            (true, false) => Verdict::AttributesDiffer,
            (false, _) => Verdict::ContentsDiffer,
        })
    }

    async fn describe(&self, summary: &Summary) -> Result<BackupInfo, Error> {
        let backup = self.repository.describe(&summary.backup).await?;
        if backup.digest() == Some(&summary.digest) { Ok(backup) } else { Err(Error::Replaced(backup.name)) }
    }

    async fn contents(&self, backup: &BackupInfo, stage: &str) -> Result<Contents<'_>, Error> {
        Contents::open(&self.repository, backup, stage, self.reporter).await
    }
}
