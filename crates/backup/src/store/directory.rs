//! A repository in a directory. Each object is a file, written under a temporary name and renamed.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::fs::{Mode, OFlags, fcntl_setfl};
use rustix::io::Errno;

use super::backend::{Backend, Cause, Cursor, Entry, Listed, Page, Payload, Reply};
use crate::error::{Error, Result};
use crate::format::layout::{DATA, Id};

const SETGID: u32 = 0o2000;
const OTHERS: u32 = 0o007;
/// Larger objects bypass the page cache. They are not read again soon, and filling the cache would
/// cost more processor time than the rest of a backup.
const DIRECT_BYTES: usize = 1 << 20;
const DIRECT_BUFFER: usize = 2 << 20;
const ALIGNMENT: usize = 4096;
/// The deepest objects are `data/VOLUME/PACK`. The limit also ends loops of symbolic links.
const MAX_DEPTH: u32 = 2;

pub(super) struct Directory {
    root: PathBuf,
    /// Of new directories. Files get the same without the execute bits.
    mode: u32,
}

impl Directory {
    pub(super) fn open(root: &Path, create: bool) -> Result<Self> {
        let failed = |error: io::Error| Error::Store {
            action: "open",
            object: root.display().to_string(),
            reason: error.to_string(),
        };
        if create {
            create_durably(root, 0o700).map_err(failed)?;
        }
        let metadata = match root.metadata() {
            Ok(metadata) if metadata.is_dir() => metadata,
            Ok(_) => return Err(Error::Invalid(format!("{} is not a directory", root.display()))),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(Error::NoRepository(root.display().to_string()));
            }
            Err(error) => return Err(failed(error)),
        };
        if create {
            make_private(&root.join(DATA));
        }
        // The set-group-ID bit is how a directory is shared with a group.
        Ok(Self { root: root.to_owned(), mode: if metadata.mode() & SETGID == 0 { 0o700 } else { 0o770 } })
    }

    fn run<T: Send + 'static>(
        &self,
        path: &str,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Reply<'static, T> {
        let path = self.root.join(path);
        Box::pin(async move {
            let result = tokio::task::spawn_blocking(move || work(&path)).await;
            result.map_err(|error| Cause::Other.because(error))?.map_err(|error| cause(&error).because(error))
        })
    }
}

impl Backend for Directory {
    fn may_be_unmounted(&self) -> bool {
        true
    }

    fn get<'a>(&'a self, path: &'a str, offset: Option<u64>, len: usize) -> Reply<'a, (Bytes, u64)> {
        self.run(path, move |path| {
            let mut file = File::open(path)?;
            let size = file.metadata()?.len();
            file.seek(SeekFrom::Start(offset.unwrap_or(0)))?;
            let mut bytes = Vec::with_capacity(size.min(len as u64) as usize);
            file.take(len as u64).read_to_end(&mut bytes)?;
            Ok((bytes.into(), size))
        })
    }

    fn put<'a>(&'a self, path: &'a str, payload: &'a Payload, if_absent: bool) -> Reply<'a, ()> {
        let (payload, mode) = (payload.clone(), self.mode);
        self.run(path, move |path| put(path, &payload, mode, if_absent))
    }

    fn delete<'a>(&'a self, path: &'a str) -> Reply<'a, ()> {
        self.run(path, |path| fs::remove_file(path))
    }

    fn list<'a>(&'a self, folder: &'a str, what: Listed, _: Option<&'a Cursor>) -> Reply<'a, Page> {
        self.run(folder, move |folder| {
            let mut page = Page::default();
            list(folder, "", what, MAX_DEPTH, &mut page.entries).map(|()| page)
        })
    }

    fn sync<'a>(&'a self, folder: &'a str) -> Reply<'a, ()> {
        self.run(folder, |folder| if_present(File::open(folder))?.map_or(Ok(()), |folder| folder.sync_all()))
    }

    fn remove_temporary_files<'a>(&'a self, folder: &'a str) -> Reply<'a, ()> {
        self.run(folder, |folder| {
            for entry in if_present(fs::read_dir(folder))?.into_iter().flatten() {
                let entry = entry?;
                if entry.file_name().to_str().is_some_and(is_temporary) {
                    fs::remove_file(entry.path())?;
                }
            }
            // This succeeds only if the folder is empty.
            fs::remove_dir(folder).ok();
            Ok(())
        })
    }

    fn free_bytes(&self) -> Reply<'_, Option<u64>> {
        self.run("", |root| {
            let space = rustix::fs::statvfs(root)?;
            // Some network and FUSE file systems report no size at all.
            Ok((space.f_blocks > 0).then(|| space.f_bavail.saturating_mul(space.f_frsize)))
        })
    }
}

fn cause(error: &io::Error) -> Cause {
    match error.kind() {
        ErrorKind::NotFound => Cause::Missing,
        ErrorKind::AlreadyExists => Cause::Exists,
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Cause::Full,
        // ext4 and XFS report a wrong checksum as EBADMSG, and a corrupt structure as EUCLEAN.
        _ if matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN)) => Cause::Media,
        _ => Cause::Other,
    }
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn is_temporary(name: &str) -> bool {
    name.split_once('#').is_some_and(|(_, number)| number.parse::<u32>().is_ok())
}

/// Earlier releases left the packs readable by everyone in a directory that already existed.
fn make_private(folder: &Path) {
    if let Ok(metadata) = folder.metadata()
        && metadata.is_dir()
        && metadata.mode() & OTHERS != 0
        && let Err(error) = fs::set_permissions(folder, Permissions::from_mode(metadata.mode() & !OTHERS))
    {
        tracing::warn!(folder = %folder.display(), %error, "other users can read the backups");
    }
}

fn create_durably(folder: &Path, mode: u32) -> io::Result<()> {
    let missing = Vec::from_iter(folder.ancestors().take_while(|it| !it.as_os_str().is_empty() && !it.exists()));
    for path in missing.into_iter().rev() {
        let Some(name) = path.file_name() else { continue };
        let parent = File::open(path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new(".")))?;
        match rustix::fs::mkdirat(&parent, name, Mode::from_raw_mode(mode)) {
            Err(Errno::EXIST) if path.is_dir() => {}
            result => {
                result.map_err(|errno| not_a_conflict(errno.into()))?;
                let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                inherit_owner(&rustix::fs::openat(&parent, name, flags, Mode::empty())?.into(), &parent);
            }
        }
        parent.sync_all()?;
    }
    Ok(())
}

/// Gives something new to the owner of its folder, so that a command of root does not lock that user out. It must have
/// been created through `folder`, because that user can replace any part of a path with a link.
fn inherit_owner(new: &File, folder: &File) {
    if rustix::process::geteuid().is_root()
        && let Ok(owner) = folder.metadata()
        && owner.uid() != 0
    {
        // Some file systems have no owners, or do not trust root.
        _ = std::os::unix::fs::fchown(new, Some(owner.uid()), Some(owner.gid()));
    }
}

/// Only the final name of an object may be reported as existing.
fn not_a_conflict(error: io::Error) -> io::Error {
    if error.kind() == ErrorKind::AlreadyExists { io::Error::other(error) } else { error }
}

fn put(path: &Path, payload: &Payload, mode: u32, if_absent: bool) -> io::Result<()> {
    let folder = path.parent().ok_or(ErrorKind::InvalidInput)?;
    create_durably(folder, mode)?;
    let mut name = path.file_name().ok_or(ErrorKind::InvalidInput)?.to_owned();
    name.push(format!("#{}", u128::from_le_bytes(Id::random().0) as u32));
    let (temporary, folder) = (folder.join(&name), File::open(folder)?);
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let file = rustix::fs::openat(&folder, &name, flags, Mode::from_raw_mode(mode & 0o666));
    let file = File::from(file.map_err(|errno| not_a_conflict(errno.into()))?);
    inherit_owner(&file, &folder);
    let publish = || {
        write(&file, payload)?;
        file.sync_all()?;
        match if_absent.then(|| fs::hard_link(&temporary, path)) {
            Some(Ok(())) => fs::remove_file(&temporary),
            Some(Err(error)) if error.kind() == ErrorKind::AlreadyExists => Err(error),
            // Not every file system has hard links.
            Some(Err(_)) | None => fs::rename(&temporary, path),
        }
    };
    publish().inspect_err(|_| _ = fs::remove_file(&temporary))?;
    folder.sync_all()
}

fn write(mut file: &File, payload: &Payload) -> io::Result<()> {
    if payload.len() >= DIRECT_BYTES && fcntl_setfl(file, OFlags::DIRECT).is_ok() {
        match write_directly(file, payload) {
            // The file system needs another alignment.
            Err(error) if error.kind() == ErrorKind::InvalidInput => {
                fcntl_setfl(file, OFlags::empty())?;
                file.set_len(0)?;
                file.rewind()?;
            }
            result => return result,
        }
    }
    payload.0.iter().try_for_each(|piece| file.write_all(piece))
}

fn write_directly(mut file: &File, payload: &Payload) -> io::Result<()> {
    let mut buffer: Vec<u8> = Vec::with_capacity(DIRECT_BUFFER + ALIGNMENT);
    let start = buffer.as_ptr().align_offset(ALIGNMENT);
    buffer.resize(start, 0);
    for mut piece in payload.0.iter().map(|piece| &piece[..]) {
        while !piece.is_empty() {
            let (now, later) = piece.split_at(piece.len().min(start + DIRECT_BUFFER - buffer.len()));
            buffer.extend_from_slice(now);
            piece = later;
            if buffer.len() == start + DIRECT_BUFFER {
                file.write_all(&buffer[start..])?;
                buffer.truncate(start);
            }
        }
    }
    buffer.resize(start + (buffer.len() - start).next_multiple_of(ALIGNMENT), 0);
    file.write_all(&buffer[start..])?;
    file.set_len(payload.len() as u64)
}

/// Fails on any entry that exists but cannot be examined, because it may be a manifest.
fn list(folder: &Path, prefix: &str, what: Listed, depth: u32, entries: &mut Vec<Entry>) -> io::Result<()> {
    for entry in if_present(fs::read_dir(folder))?.into_iter().flatten() {
        let entry = entry?;
        let Some(name) = entry.file_name().into_string().ok().filter(|name| !is_temporary(name)) else { continue };
        let Some(metadata) = if_present(entry.path().metadata())? else { continue };
        let name = format!("{prefix}{name}");
        match (what, metadata.is_dir()) {
            (Listed::Folders, true) => entries.push(Entry { name, ..Entry::default() }),
            (Listed::Objects, true) if depth > 1 => list(&entry.path(), &format!("{name}/"), what, depth - 1, entries)?,
            (Listed::Objects, false) if metadata.is_file() => entries.push(Entry {
                name,
                size: metadata.len(),
                modified_ms: metadata.mtime().saturating_mul(1000).saturating_add(metadata.mtime_nsec() / 1_000_000),
                tag: metadata.mtime_nsec().to_string(),
            }),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_gives_new_objects_to_the_owner_of_the_repository() {
        let root = tempfile::tempdir().unwrap();
        if std::os::unix::fs::chown(root.path(), Some(4711), Some(4712)).is_err() {
            return eprintln!("SKIPPED: only root can give files away");
        }
        let object = root.path().join("data/volume/pack");
        put(&object, &Payload(vec![Bytes::from_static(b"x")]), 0o700, true).unwrap();
        for path in object.ancestors().take(3) {
            let metadata = path.metadata().unwrap();
            assert_eq!((metadata.uid(), metadata.gid()), (4711, 4712), "{}", path.display());
        }
    }

    #[test]
    fn only_errors_of_the_medium_can_be_damage() {
        let causes = [Errno::IO, Errno::BADMSG, Errno::UCLEAN, Errno::ACCESS, Errno::MFILE, Errno::STALE];
        assert_eq!(causes.map(|errno| cause(&errno.into()) == Cause::Media), [true, true, true, false, false, false]);
    }
}
