//! Finds the root directory that holds the iscsiadm matching the node's iscsid.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::node::error::{Fault, Result};

const SOCKET: &str = "@ISCSIADM_ABSTRACT_NAMESPACE";

/// Not cached, because iscsid restarts. `/proc/PID/root` leads into the daemon's mount namespace,
/// which differs from the host's where iscsid runs in a system container.
pub(super) fn root(proc: &Path, host_root: &Path) -> Result<PathBuf> {
    let sockets = fs::read(proc.join("net/unix")).map_err(Fault::io("list Unix sockets"))?;
    if !String::from_utf8_lossy(&sockets).contains(SOCKET) {
        return Err(Fault::NoIscsid);
    }
    let mut processes = fs::read_dir(proc).map_err(Fault::io("list processes"))?.flatten().map(|entry| entry.path());
    // With socket activation, the socket exists before the process does.
    let daemon = processes.find(|process| is_iscsid(process, &proc.join("self")).unwrap_or(false));
    Ok(daemon.map_or_else(|| host_root.to_owned(), |process| process.join("root")))
}

/// Any pod can name a process iscsid, and programs from its root must never run with our privileges.
fn is_iscsid(process: &Path, own: &Path) -> std::io::Result<bool> {
    Ok(fs::read(process.join("comm"))? == b"iscsid\n"
        && process.metadata()?.uid() == own.metadata()?.uid()
        && process.join("ns/net").read_link()? == own.join("ns/net").read_link()?
        && !fs::read_to_string(process.join("cgroup"))?.contains("pod"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_hosts_daemon_is_used() {
        let proc = tempfile::tempdir().unwrap();
        let proc = proc.path();
        let process = |pid: &str, name: &str, network: &str, cgroup: &str| {
            let directory = proc.join(pid);
            fs::create_dir_all(directory.join("ns")).unwrap();
            fs::write(directory.join("comm"), format!("{name}\n")).unwrap();
            fs::write(directory.join("cgroup"), cgroup).unwrap();
            std::os::unix::fs::symlink(network, directory.join("ns/net")).unwrap();
        };
        let host = Path::new("/host");
        process("self", "ballast", "net:[1]", "0::/");
        process("7", "iscsid", "net:[2]", "0::/other");
        process("8", "iscsid", "net:[1]", "0::/../../pod1234/abc");
        fs::create_dir(proc.join("net")).unwrap();
        fs::write(proc.join("net/unix"), "").unwrap();
        assert!(matches!(root(proc, host), Err(Fault::NoIscsid)));
        fs::write(proc.join("net/unix"), SOCKET).unwrap();
        assert_eq!(root(proc, host).unwrap(), host);
        process("9", "iscsid", "net:[1]", "0::/system.slice/iscsid.service");
        assert_eq!(root(proc, host).unwrap(), proc.join("9/root"));
    }
}
