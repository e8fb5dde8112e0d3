//! Prepares nfs-ganesha's recovery records, which list the clients that may reclaim their locks.
//!
//! A record is a directory named `ADDRESS-(LENGTH:CLIENT)`. At its start, nfs-ganesha moves the records
//! from `v4recov` to `v4old`, and a client that returns gets a new one. The grace period ends early once
//! every recorded client has reclaimed its locks.

use std::ffi::OsStr;
use std::fs::{self, DirEntry};
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use super::Options;
use crate::STATE_DIRECTORY;
use crate::records::Clients;

const CURRENT: &str = "v4recov";
const PREVIOUS: &str = "v4old";

/// Returns the server's state directory.
pub(super) fn prepare(options: &Options, clients: &Clients) -> io::Result<PathBuf> {
    let (all, uid) = (options.export.join(STATE_DIRECTORY), options.uid.to_string());
    let own = all.join(&uid);
    match tidy(&all, &uid, clients) {
        // Clients must be able to mount a full volume, to delete files.
        Err(error) if error.kind() == ErrorKind::StorageFull => {
            tracing::warn!("the volume is full, so clients may lose their locks when the server moves");
        }
        result => result?,
    }
    Ok(own)
}

fn tidy(all: &Path, uid: &str, clients: &Clients) -> io::Result<()> {
    // A clone or a restored volume has the state of its source.
    ensure_directory(all)?.iter().filter(|entry| entry.file_name() != uid).try_for_each(remove)?;
    let own = all.join(uid);
    ensure_directory(&own)?;
    let current = own.join(CURRENT);
    let is_wanted = |entry: &DirEntry| {
        entry.file_type().is_ok_and(|kind| kind.is_dir())
            && address_of(&entry.file_name()).is_some_and(|address| clients.has_address(address))
    };
    ensure_directory(&current)?.iter().filter(|entry| !is_wanted(entry)).try_for_each(remove)?;
    // nfs-ganesha would delete these as it reads them, and so lose them if it died in the grace period again.
    for entry in ensure_directory(&own.join(PREVIOUS))? {
        let place = current.join(entry.file_name());
        if is_wanted(&entry) && !place.try_exists()? { fs::rename(entry.path(), place)? } else { remove(&entry)? }
    }
    Ok(())
}

/// Lists the directory. Applications can write to the volume, so anything else in its place is replaced.
fn ensure_directory(path: &Path) -> io::Result<Vec<DirEntry>> {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => {}
        Ok(_) => fs::remove_file(path).and_then(|()| fs::create_dir(path))?,
        Err(error) if error.kind() == ErrorKind::NotFound => fs::create_dir(path)?,
        Err(error) => return Err(error),
    }
    fs::read_dir(path)?.collect()
}

fn remove(entry: &DirEntry) -> io::Result<()> {
    if entry.file_type()?.is_dir() { fs::remove_dir_all(entry.path()) } else { fs::remove_file(entry.path()) }
}

fn address_of(record: &OsStr) -> Option<IpAddr> {
    record.to_str()?.split_once("-(")?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let mut names: Vec<_> =
            fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn options(export: &Path) -> Options {
        Options {
            export: export.into(),
            ..Options::new(String::from("v"), uuid::Uuid::from_u128(1).to_string().parse().unwrap())
        }
    }

    #[test]
    fn records_of_current_clients_survive_a_second_crash_and_others_are_removed() {
        let export = tempfile::tempdir().unwrap();
        let (options, mut clients) = (options(export.path()), Clients::default());
        ["a", "b", "dead"].iter().for_each(|node| clients.add(node, false, None).unwrap());
        clients.expire("dead");
        let own = prepare(&options, &clients).unwrap();
        let [a, b, dead] = ["::ffff:127.1.0.1-(1:a)", "127.1.0.2-(1:b)", "::ffff:127.1.0.3-(4:dead)"];
        for (directory, record) in [(CURRENT, a), (CURRENT, dead), (PREVIOUS, a), (PREVIOUS, b), (PREVIOUS, dead)] {
            fs::create_dir(own.join(directory).join(record)).unwrap();
        }
        fs::create_dir_all(own.join("../uid-of-the-source").join(CURRENT).join(a)).unwrap();
        prepare(&options, &clients).unwrap();
        assert_eq!(names(&own.join(CURRENT)), [b, a]);
        assert_eq!(names(&own.join(PREVIOUS)), [""; 0]);
        assert_eq!(names(own.parent().unwrap()), [options.uid.to_string()]);
    }

    #[test]
    fn symbolic_link_in_place_of_the_state_is_not_followed() {
        let export = tempfile::tempdir().unwrap();
        fs::create_dir_all(export.path().join("data/kept")).unwrap();
        std::os::unix::fs::symlink("data", export.path().join(STATE_DIRECTORY)).unwrap();
        assert!(prepare(&options(export.path()), &Clients::default()).unwrap().join(CURRENT).is_dir());
        assert_eq!(names(&export.path().join("data")), ["kept"]);
    }
}
