//! The recorded attachments of one volume name: `NAME/ID`, or `NAME/ID.outdated`.
//!
//! Two targets and the control plane share them. Each file is written once and then only renamed or deleted, so they
//! need no lock, and a revert needs no free space. All calls block.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use ballast_api::VolumeId;

use super::rules::{Attachment, Record};

const OUTDATED: &str = ".outdated";
/// How often a listing is repeated while other processes rename its files.
const LIST_ATTEMPTS: usize = 16;

/// The recorded attachments of one volume name.
#[derive(Clone, Debug)]
pub struct HostRecords {
    directory: PathBuf,
}

/// A host that has not logged out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedHost {
    /// The InitiatorName or the host NQN.
    pub name: String,
    /// Where it connected from.
    pub address: IpAddr,
    /// Whether the volume has had other contents since this attachment began, or the one that it continues.
    pub is_outdated: bool,
}

/// The id in a file's name, and whether the file is marked as outdated.
fn parse_name(name: &str) -> Option<(u64, bool)> {
    let id = name.strip_suffix(OUTDATED).unwrap_or(name);
    Some((u64::from_str_radix(id, 16).ok()?, id != name))
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

impl HostRecords {
    /// The records of the volume `name` below `root`. The directories need not exist.
    pub fn new(root: &Path, name: &str) -> Self {
        Self { directory: root.join(name) }
    }

    /// One entry for each attachment. `volume` is the one that has the name now.
    pub fn hosts(&self, volume: VolumeId) -> io::Result<Vec<RecordedHost>> {
        let mut hosts = Vec::new();
        for record in self.list(volume)? {
            let Attachment { host, address, .. } = &record.attachment;
            let entry = |is_outdated| RecordedHost { name: host.clone(), address: *address, is_outdated };
            // The record of an NVMe host with a later namespace id also stands for the attachment that had the first.
            hosts.extend(record.refuses().then(|| entry(true)));
            hosts.extend((!record.is_outdated).then(|| entry(false)));
        }
        Ok(hosts)
    }

    /// Outdates all attachments, durably. The volume must be closed, and have no sessions.
    pub fn outdate(&self) -> io::Result<()> {
        let files = self.files()?;
        for (id, _) in files.iter().filter(|(_, is_marked)| !is_marked) {
            unless_missing(fs::rename(self.path(*id, false), self.path(*id, true)))?;
        }
        if files.is_empty() { Ok(()) } else { self.sync() }
    }

    /// Forgets the outdated attachments of a host. Returns their number.
    pub fn readmit(&self, volume: VolumeId, host: &str) -> io::Result<usize> {
        self.remove_where(volume, host, Record::refuses)
    }

    /// Forgets all attachments of a host that has no session. Returns their number.
    pub fn forget(&self, volume: VolumeId, host: &str) -> io::Result<usize> {
        self.remove_where(volume, host, |_| true)
    }

    fn remove_where(&self, volume: VolumeId, host: &str, is_chosen: fn(&Record) -> bool) -> io::Result<usize> {
        let mut records = self.list(volume)?;
        records.retain(|record| is_chosen(record) && record.attachment.host.eq_ignore_ascii_case(host));
        records.iter().try_for_each(|record| self.remove(record.id))?;
        if !records.is_empty() {
            self.sync()?;
        }
        Ok(records.len())
    }

    /// Removes the directory if it has no records.
    pub fn tidy(&self) {
        _ = fs::remove_dir(&self.directory);
    }

    /// The records, oldest first. None is marked as connected.
    pub(crate) fn list(&self, volume: VolumeId) -> io::Result<Vec<Record>> {
        for _ in 0..LIST_ATTEMPTS {
            // A file that has vanished may have a successor that the listing lacks.
            if let Some(records) = unless_missing(self.read_all(volume))? {
                return Ok(records);
            }
        }
        Err(io::Error::other("the records keep changing"))
    }

    fn read_all(&self, volume: VolumeId) -> io::Result<Vec<Record>> {
        let mut records = Vec::new();
        for (id, is_marked) in self.files()? {
            let path = self.path(id, is_marked);
            // A torn file is that of a login which has not succeeded.
            if let Ok(attachment) = serde_json::from_slice::<Attachment>(&fs::read(&path)?) {
                let is_outdated = is_marked || attachment.volume != volume;
                records.push((
                    fs::metadata(&path)?.modified()?,
                    Record { id, attachment, is_outdated, is_connected: false },
                ));
            }
        }
        records.sort_by_key(|(modified, _)| *modified);
        Ok(records.into_iter().map(|(_, record)| record).collect())
    }

    /// Stores a record durably.
    pub(crate) fn add(&self, id: u64, attachment: &Attachment, is_outdated: bool) -> io::Result<()> {
        if !self.directory.is_dir() {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
            for parent in self.directory.ancestors().skip(1).take(2) {
                File::open(parent)?.sync_all()?;
            }
        }
        let mut file = File::create_new(self.path(id, is_outdated))?;
        file.write_all(&serde_json::to_vec(attachment)?)?;
        file.sync_all()?;
        self.sync()
    }

    /// Makes a record current that was stored as outdated.
    pub(crate) fn confirm(&self, id: u64) -> io::Result<()> {
        unless_missing(fs::rename(self.path(id, true), self.path(id, false)))?;
        self.sync()
    }

    /// Deletes a record. A power loss may bring it back, which errs on the safe side.
    pub(crate) fn remove(&self, id: u64) -> io::Result<()> {
        // In the order in which `outdate` renames.
        [false, true]
            .into_iter()
            .try_for_each(|is_marked| unless_missing(fs::remove_file(self.path(id, is_marked))).map(drop))
    }

    /// Whether a record is marked as outdated.
    pub(crate) fn is_marked(&self, id: u64) -> io::Result<bool> {
        self.path(id, true).try_exists()
    }

    fn files(&self) -> io::Result<Vec<(u64, bool)>> {
        let entries = unless_missing(fs::read_dir(&self.directory))?.into_iter().flatten();
        let names = entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
        let files = names.iter().filter_map(|name| {
            let (id, is_marked) = parse_name(name.to_str()?)?;
            self.path(id, is_marked).ends_with(name).then_some((id, is_marked))
        });
        Ok(files.collect())
    }

    fn path(&self, id: u64, is_marked: bool) -> PathBuf {
        self.directory.join(format!("{id:016x}{}", if is_marked { OUTDATED } else { "" }))
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.directory)?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::super::rules::Route;
    use super::*;

    #[test]
    fn a_record_is_outdated_by_a_mark_or_by_another_volume_and_stray_files_are_ignored() {
        let root = tempfile::tempdir().unwrap();
        let (records, volume) = (HostRecords::new(&root.path().join("hosts"), "db"), VolumeId::random());
        let outdated = |volume| records.hosts(volume).unwrap().iter().map(|host| host.is_outdated).collect::<Vec<_>>();
        records.outdate().unwrap();
        let route = Route::Iscsi { isid: [0; 6] };
        records.add(1, &Attachment { host: "a".into(), address: [10, 0, 0, 1].into(), volume, route }, false).unwrap();
        for stray in ["0000000000000002", "1", "notes.txt"] {
            fs::write(records.directory.join(stray), "{").unwrap();
        }
        assert_eq!((outdated(volume), outdated(VolumeId::random())), (vec![false], vec![true]));
        assert_eq!(records.readmit(volume, "a").unwrap(), 0, "a current attachment stays recorded");
        records.outdate().unwrap();
        assert_eq!(outdated(volume), [true]);
        assert_eq!((records.readmit(volume, "b").unwrap(), records.readmit(volume, "A").unwrap()), (0, 1));
        assert!(outdated(volume).is_empty());

        let route = Route::Nvme { portal: ([10, 0, 0, 2], 4420).into(), namespace: 2 };
        records.add(3, &Attachment { host: "a".into(), address: [10, 0, 0, 1].into(), volume, route }, false).unwrap();
        assert_eq!(outdated(volume), [true, false], "its I/O to namespace 1 still fails, and it can resume the other");
        assert_eq!(records.readmit(volume, "a").unwrap(), 1);
    }
}
