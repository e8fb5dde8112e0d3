//! Makes a new file system usable for pods that are not root and have no `fsGroup`.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// Only root can read it, which fails `find` and `du`. e2fsck creates it again when it checks the volume.
const LOST_AND_FOUND: &str = "lost+found";
const MKFS_MODE: u32 = 0o755;
/// The same as an `emptyDir`.
const SHARED_MODE: u32 = 0o777;

/// Changes only a file system that is as mkfs left it. One that has been served has the server's state directory.
pub(super) fn prepare(root: &Path) -> io::Result<()> {
    for entry in fs::read_dir(root)? {
        if entry?.file_name() != LOST_AND_FOUND {
            return Ok(());
        }
    }
    if root.metadata()?.permissions().mode() & 0o7777 != MKFS_MODE {
        return Ok(());
    }
    match fs::remove_dir(root.join(LOST_AND_FOUND)) {
        Err(error) if matches!(error.kind(), ErrorKind::DirectoryNotEmpty | ErrorKind::NotADirectory) => Ok(()),
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => {
            fs::set_permissions(root, Permissions::from_mode(SHARED_MODE))?;
            fs::File::open(root)?.sync_all()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The root's mode and its number of entries afterwards.
    fn prepared(mode: u32, directories: &[&str]) -> (u32, usize) {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path();
        fs::set_permissions(root, Permissions::from_mode(mode)).unwrap();
        directories.iter().for_each(|name| fs::create_dir_all(root.join(name)).unwrap());
        prepare(root).unwrap();
        (root.metadata().unwrap().permissions().mode() & 0o7777, fs::read_dir(root).unwrap().count())
    }

    #[test]
    fn only_an_unused_file_system_is_opened_to_all_users() {
        assert_eq!(prepared(0o755, &[]), (0o777, 0));
        assert_eq!(prepared(0o755, &["lost+found"]), (0o777, 0));
        assert_eq!(prepared(0o700, &["lost+found"]), (0o700, 1));
        assert_eq!(prepared(0o755, &["lost+found/#12"]), (0o755, 1));
        assert_eq!(prepared(0o755, &["lost+found", crate::STATE_DIRECTORY]), (0o755, 2));
    }
}
