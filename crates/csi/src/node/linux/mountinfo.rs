//! Reads the mount table. The format is described in proc_pid_mountinfo(5).

use std::path::{Path, PathBuf};

use super::sysfs;
use crate::capability::FsType;
use crate::node::error::{Fault, Result};
use crate::node::host::{Mount, Source};

const MAX_READS: usize = 20;

pub(super) fn below(directory: &Path) -> Result<Vec<Mount>> {
    let read = || std::fs::read("/proc/self/mountinfo").map_err(Fault::io("read the mount table"));
    // Before Linux 5.8, a concurrent unmount can make a reader skip an unrelated line.
    let mut previous = read()?;
    for _ in 0..MAX_READS {
        let table = read()?;
        if table == previous {
            let table = String::from_utf8_lossy(&table);
            return Ok(table.lines().filter_map(|line| parse(line, directory, sysfs::device_name)).collect());
        }
        previous = table;
    }
    Err(Fault::Timeout("the mount table to stop changing".into()))
}

fn parse(line: &str, directory: &Path, device_name: impl Fn(&str) -> Option<String>) -> Option<Mount> {
    let (mount, superblock) = line.split_once(" - ")?;
    let [_, _, number, root, path, options, ..] = mount.split(' ').collect::<Vec<_>>()[..] else { return None };
    let [kind, device, super_options, ..] = superblock.split(' ').collect::<Vec<_>>()[..] else { return None };
    let path = Some(unescape(path)).filter(|path| path.starts_with(directory))?;
    let file_system = [FsType::Ext4, FsType::Xfs].into_iter().find(|known| known.name() == kind);
    let is_node = matches!(kind, "devtmpfs" | "tmpfs")
        && ["/sd", "/nvme", "/loop", "/dm-"].iter().any(|node| root.starts_with(node));
    let source = match (file_system, is_node) {
        (Some(_), _) => device_name(number).map_or_else(|| Source::RemovedDisk(number.to_owned()), Source::Device),
        (None, true) if root.ends_with("//deleted") => Source::RemovedNode,
        (None, true) if sysfs::is_orphaned_mapping(&root[1..]) => Source::RemovedNode,
        (None, true) => Source::Device(root[1..].to_owned()),
        (None, false) => match device.split_once(":/") {
            Some((host, _)) if kind == "nfs4" => Source::Nfs(host.to_owned()),
            _ => Source::Other,
        },
    };
    let read_only = options.split(',').any(|option| option == "ro");
    let aborted = !read_only && super_options.split(',').any(|option| matches!(option, "ro" | "emergency_ro"));
    Some(Mount { path, source, file_system, read_only, aborted })
}

fn unescape(path: &str) -> PathBuf {
    path.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\").into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn mount(line: &str) -> Option<Mount> {
        parse(line, Path::new("/k"), |number| (number == "8:0").then(|| "sda".to_owned()))
    }

    #[test]
    fn sources_and_aborted_file_systems_are_recognised() {
        let sda = || Source::Device("sda".into());
        for (line, source, aborted) in [
            ("9 1 8:0 / /k/a rw shared:4 - ext4 /dev/sdz rw,errors=remount-ro", sda(), false),
            ("9 1 8:0 / /k/a rw - ext4 /dev/sda ro", sda(), true),
            ("9 1 8:0 / /k/a rw - ext4 /dev/sda rw,emergency_ro", sda(), true),
            ("9 1 8:0 / /k/a ro - ext4 /dev/sda ro", sda(), false),
            ("9 1 8:16 / /k/a rw - xfs /dev/sda rw", Source::RemovedDisk("8:16".into()), false),
            ("9 1 0:5 /sda /k/a rw - devtmpfs udev rw", sda(), false),
            ("9 1 0:5 /sda//deleted /k/a rw - devtmpfs udev rw", Source::RemovedNode, false),
            ("9 1 0:5 /nvme0n1 /k/a rw - devtmpfs udev rw", Source::Device("nvme0n1".into()), false),
            ("9 1 0:5 /nvme0n1//deleted /k/a rw - devtmpfs udev rw", Source::RemovedNode, false),
            ("9 1 0:9 / /k/a rw - tmpfs tmpfs rw", Source::Other, false),
        ] {
            assert_eq!(mount(line).map(|mount| (mount.source, mount.aborted)), Some((source, aborted)), "{line}");
        }
        assert_eq!(mount("9 1 8:0 / /host/k/a rw - ext4 /dev/sda rw"), None);
    }

    proptest! {
        #![proptest_config(crate::node::tests::seeded())]
        #[test]
        fn escaped_paths_round_trip(name in r"([aé \t\n\\-]|040|134){1,12}") {
            let escape = |c: char| if " \t\n\\".contains(c) { format!("\\{:03o}", c as u32) } else { c.to_string() };
            let line = format!("9 1 8:0 / /k/{} rw - xfs /dev/sda rw", name.chars().map(escape).collect::<String>());
            prop_assert_eq!(mount(&line).unwrap().path, Path::new("/k").join(name));
        }
    }
}
