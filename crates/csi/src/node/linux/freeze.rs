//! Starts a [`freeze_guard`], and thaws for one that was killed.
//!
//! A link named after the device points to each file system that may be frozen. The next plugin follows the
//! links in case both processes were killed.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::node::error::{Fault, Result};
use crate::node::freeze_guard::{self, Action};
use crate::node::host::Frozen;

const PROCESSES: &str = "cgroup.procs";
/// For a node that is itself a container, whose root group cannot have processes.
const OWN_GROUP: &str = "ballast-freeze";

/// Dropping it closes the guard's input, which thaws.
struct Guard {
    process: Child,
    link: PathBuf,
    is_frozen: bool,
}

/// `cgroups` is the host's `/sys/fs/cgroup`.
pub(super) fn freeze(links: &Path, cgroups: &Path, disk: &str, path: &Path) -> Result<Box<dyn Frozen>> {
    let link = links.join(disk);
    thaw_linked(&link);
    let linked = fs::create_dir_all(links).and_then(|()| std::os::unix::fs::symlink(path, &link));
    linked.map_err(Fault::io(format!("create {}", link.display())))?;
    let mut command = Command::new("/proc/self/exe");
    command.arg0("ballast").args(["csi", "freeze-guard"]).arg(Path::new("/dev").join(disk)).current_dir(path);
    command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let process = command.spawn().inspect_err(|_| _ = fs::remove_file(&link));
    let mut guard = Guard { process: process.map_err(Fault::io("start the freeze guard"))?, link, is_frozen: false };
    if let Err(error) = leave_container(cgroups, guard.process.id()) {
        _ = Box::new(guard).thaw();
        return Err(Fault::io("move the freeze guard out of the container's control group")(error));
    }
    let Child { stdin, stdout, .. } = &mut guard.process;
    guard.is_frozen = stdin.as_mut().is_some_and(|input| input.write_all(b"\n").is_ok())
        && stdout.as_mut().is_some_and(|output| output.read_exact(&mut [0]).is_ok());
    if guard.is_frozen {
        return Ok(Box::new(guard));
    }
    Box::new(guard).thaw().and(Err(Fault::Freeze(String::from("the freeze guard ended early"))))
}

impl Frozen for Guard {
    fn thaw(self: Box<Self>) -> Result<()> {
        let Self { process, link, is_frozen } = *self;
        let output = process.wait_with_output();
        let code = output.as_ref().ok().and_then(|output| output.status.code());
        if code.is_none() || (is_frozen && code != Some(0)) {
            thaw_linked(&link);
        }
        _ = fs::remove_file(&link);
        let output = output.map_err(Fault::io("wait for the freeze guard"))?;
        match code {
            Some(0) => Ok(()),
            Some(_) => Err(Fault::Freeze(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
            None => Err(Fault::Freeze(format!("the freeze guard ended with {}", output.status))),
        }
    }
}

pub(super) fn thaw_abandoned(links: &Path) {
    fs::read_dir(links).into_iter().flatten().flatten().for_each(|link| thaw_linked(&link.path()));
}

fn thaw_linked(link: &Path) {
    let (Ok(path), Some(disk)) = (link.read_link(), link.file_name()) else { return };
    let mounted = freeze_guard::check_mounted(&Path::new("/dev").join(disk), &path);
    // Usually the guard has thawed it, and the kernel refuses.
    if mounted.and_then(|()| freeze_guard::fsfreeze(Action::Thaw, &path)).is_ok() {
        tracing::warn!(path = %path.display(), "thawed a file system whose freeze guard was killed");
    }
    _ = fs::remove_file(link);
}

/// The runtime kills every process in the container's control group when the plugin exits.
fn leave_container(cgroups: &Path, pid: u32) -> io::Result<()> {
    // Version 1 has a hierarchy for each controller.
    let mut roots = vec![cgroups.to_owned()];
    if !cgroups.join(PROCESSES).exists() {
        roots = fs::read_dir(cgroups)?.flatten().map(|entry| entry.path()).collect();
        roots.retain(|root| root.join(PROCESSES).exists());
    }
    if roots.is_empty() {
        return Err(io::Error::other(format!("{} has no control groups", cgroups.display())));
    }
    let join = |group: &Path| fs::write(group.join(PROCESSES), pid.to_string());
    roots.iter().try_for_each(|root| match join(root) {
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
            fs::create_dir_all(root.join(OWN_GROUP)).and_then(|()| join(&root.join(OWN_GROUP)))
        }
        result => result,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_guard_joins_the_root_of_every_hierarchy() {
        for (hierarchies, roots) in [(&["", "child"][..], 1), (&["devices", "freezer"], 2), (&[], 0)] {
            let cgroups = tempfile::tempdir().unwrap();
            let file = |name: &&str| cgroups.path().join(name).join(PROCESSES);
            for file in hierarchies.iter().map(file) {
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                fs::write(file, "").unwrap();
            }
            assert_eq!(leave_container(cgroups.path(), 7).is_ok(), roots > 0);
            let joined = hierarchies.iter().map(file).take_while(|file| fs::read(file).unwrap() == b"7");
            assert_eq!(joined.count(), roots);
        }
    }
}
