//! Probes, creates, checks, grows and trims ext4 and XFS.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

use rustix::fs::{Mode, OFlags};

use super::program::Program;
use crate::capability::FsType;
use crate::node::error::{Fault, Result};
use crate::node::superblock::{PROBE_BYTES, Probe};

// Features are pinned to those of Linux 4.18, because the defaults of mkfs follow recent kernels.
const EXT4_FEATURES: &str = "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,\
                             sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum";
const XFS_METADATA: &str = "crc=1,finobt=1,reflink=1,rmapbt=0,bigtime=0,inobtcount=0";
const XFS_INODES: &str = "sparse=1,nrext64=0";
/// Later features, with the first xfsprogs that knows each. Older versions reject the option.
const XFS_LATER_FEATURES: [((u32, u32), [&str; 2]); 3] =
    [((6, 10), ["-i", "exchange=0"]), ((6, 10), ["-n", "parent=0"]), ((6, 13), ["-m", "metadir=0"])];

/// e2fsck's exit codes for "errors corrected".
const E2FSCK_CORRECTED: [i32; 3] = [1, 2, 3];
const DIRECT_IO_ALIGNMENT: usize = 4096;
/// The file system cannot be unmounted while fstrim runs.
const FSTRIM_TIMEOUT: Duration = Duration::from_secs(5 * 60);

pub(super) fn probe(device: &str) -> io::Result<Probe> {
    let file = File::from(rustix::fs::open(device, OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC, Mode::empty())?);
    let mut buffer = vec![0; PROBE_BYTES + DIRECT_IO_ALIGNMENT];
    let start = buffer.as_ptr().align_offset(DIRECT_IO_ALIGNMENT);
    let head = &mut buffer[start..start + PROBE_BYTES];
    // Both superblocks lie in the first block. Only a disk without one needs the full read.
    file.read_exact_at(&mut head[..DIRECT_IO_ALIGNMENT], 0)?;
    if let formatted @ Probe::Formatted { .. } = Probe::of(&head[..DIRECT_IO_ALIGNMENT]) {
        return Ok(formatted);
    }
    file.read_exact_at(head, 0)?;
    Ok(Probe::of(head))
}

pub(super) fn format(device: &str, file_system: FsType, zeroed: bool) -> Result<()> {
    match file_system {
        FsType::Ext4 => {
            let extended = if zeroed { "nodiscard,assume_storage_prezeroed=1" } else { "discard" };
            let args = ["-qF", "-m0", "-b4096", "-I256", "-O", EXT4_FEATURES, "-E", extended, device];
            Program::new("mkfs.ext4").run(&args)?
        }
        FsType::Xfs => {
            let mkfs = Program::new("mkfs.xfs");
            let later = later_xfs_options(&mkfs.run(&["-V"])?);
            mkfs.run(&[&["-qfK", "-m", XFS_METADATA, "-i", XFS_INODES], &later[..], &[device]].concat())?
        }
    };
    Ok(())
}

/// `banner` is the output of `mkfs.xfs -V`. An unrecognised one counts as the newest version,
/// because a failed mkfs is better than a file system that some nodes cannot mount.
fn later_xfs_options(banner: &str) -> Vec<&'static str> {
    let mut numbers = banner.split_whitespace().last().unwrap_or_default().split('.').map(|part| part.parse().ok());
    let version: Option<(u32, u32)> = numbers.next().flatten().zip(numbers.next().flatten());
    let known = XFS_LATER_FEATURES.into_iter().filter(|(since, _)| version.is_none_or(|version| version >= *since));
    known.flat_map(|(_, option)| option).collect()
}

pub(super) fn fsck(device: &str, file_system: FsType) -> Result<()> {
    match file_system {
        FsType::Ext4 => Program { accept: &E2FSCK_CORRECTED, ..Program::new("e2fsck") }.run(&["-p", device]).map(drop),
        // XFS recovers when it is mounted.
        FsType::Xfs => Ok(()),
    }
}

pub(super) fn grow(path: &Path, file_system: FsType, bytes: u64) -> Result<()> {
    match file_system {
        FsType::Ext4 => grow_ext4(path, bytes).map_err(Fault::io("expand the ext4 file system")),
        FsType::Xfs => Program::new("xfs_growfs").run(&["-d", &path.to_string_lossy()]).map(drop),
    }
}

/// resize2fs would pick one of the disk's mounts by itself, possibly a read-only one.
fn grow_ext4(path: &Path, bytes: u64) -> io::Result<()> {
    let root = File::open(path)?;
    Ok(rustix::fs::ext4_ioc_resize_fs(&root, bytes / rustix::fs::fstatvfs(&root)?.f_frsize)?)
}

pub(super) fn trim(device: &str, path: &Path, start: u64, length: Option<u64>) -> Result<()> {
    // The open directory prevents an unmount, after which fstrim would trim the node's own disk.
    let open = || -> io::Result<Option<File>> {
        let root = File::open(path)?;
        Ok((root.metadata()?.dev() == std::fs::metadata(device)?.rdev()).then_some(root))
    };
    let root = open().map_err(Fault::io(format!("open {}", path.display())))?;
    let _root = root.ok_or_else(|| Fault::NotMounted(path.into()))?;
    let range = [Some(format!("--offset={start}")), length.map(|length| format!("--length={length}"))];
    let path = path.to_string_lossy();
    let args: Vec<&str> = range.iter().flatten().map(String::as_str).chain([&*path]).collect();
    Program { timeout: Some(FSTRIM_TIMEOUT), ..Program::new("fstrim") }.run(&args).map(drop)
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn later_xfs_features_are_disabled_where_mkfs_knows_them() {
        let options = |version| later_xfs_options(&format!("mkfs.xfs version {version}\n")).join(" ");
        assert_eq!(options("5.19.0"), "");
        assert_eq!(options("6.9.0"), "");
        assert_eq!(options("6.10.1"), "-i exchange=0 -n parent=0");
        for version in ["6.13.0", "7.0.0", "unknown"] {
            assert_eq!(options(version), "-i exchange=0 -n parent=0 -m metadir=0");
        }
    }

    #[test]
    fn a_directory_on_another_disk_is_not_trimmed() {
        let directory = tempfile::tempdir().unwrap();
        assert!(matches!(trim("/dev/null", directory.path(), 0, None), Err(Fault::NotMounted(_))));
    }

    #[tokio::test]
    async fn fault_10_mkfs_enables_only_the_pinned_features() {
        // The compatible, incompatible and read-only compatible feature words, in on-disk order.
        let ext4 = (FsType::Ext4, 1024 + 0x5c, [0x3c, 0x2c2, 0x46b].map(u32::to_le_bytes));
        let xfs = (FsType::Xfs, 208, [0, 0x5, 0x3].map(u32::to_be_bytes));
        for (file_system, offset, features) in [ext4, xfs] {
            let mut image = tempfile::NamedTempFile::new().unwrap();
            let (path, bytes) = (image.path().to_str().unwrap().to_owned(), 1 << 30);
            image.as_file().set_len(bytes).unwrap();
            match tokio::task::spawn_blocking(move || format(&path, file_system, true)).await.unwrap() {
                Err(Fault::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                    eprintln!("SKIPPED: mkfs.{} is not installed", file_system.name());
                    continue;
                }
                result => result.unwrap(),
            }
            let mut head = vec![0; PROBE_BYTES];
            image.read_exact(&mut head).unwrap();
            assert_eq!(Probe::of(&head), Probe::Formatted { file_system, bytes });
            assert_eq!(&head[offset..offset + 12], features.as_flattened());
        }
    }
}
