//! Loads the kernel's NVMe/TCP initiator, and finds out what it supports.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, ErrorKind};
use std::path::Path;
use std::time::Duration;

use crate::node::error::{Fault, Result};
use crate::node::linux::program::{Program, locate, with_root};
use crate::node::linux::sysfs::attribute;

pub(super) const FABRICS: &str = "dev/nvme-fabrics";
const MODPROBE_TIMEOUT: Duration = Duration::from_secs(30);

fn is_loaded(root: &Path) -> bool {
    root.join("sys/module/nvme_tcp").exists()
}

/// Loads the initiator.
pub(super) fn prepare(root: &Path, host_root: &Path) -> Result<()> {
    if is_loaded(root) { Ok(()) } else { with_root(host_root, || modprobe(&["nvme-tcp"], Fault::NoNvmeTcp)) }
}

/// Checks that the initiator could be loaded.
pub(super) fn check_installed(root: &Path, host_root: &Path) -> Result<()> {
    let dry_run = || modprobe(&["-n", "nvme-tcp"], Fault::NvmeTcpNotInstalled);
    if is_loaded(root) { Ok(()) } else { with_root(host_root, dry_run) }
}

fn modprobe(arguments: &[&str], fault: fn(String) -> Fault) -> Result<()> {
    let path = locate("modprobe").ok_or_else(|| fault(String::from("the node has no modprobe")))?;
    let modprobe = Program { timeout: Some(MODPROBE_TIMEOUT), ..Program::new(&path) };
    modprobe.run(arguments).map(drop).map_err(|cause| fault(cause.to_string()))
}

/// Must precede a connect with a key, because a kernel logs an option that it does not know, with its value.
pub(super) fn accepts_keys(root: &Path) -> Result<bool> {
    match fs::read_to_string(root.join(FABRICS)) {
        Ok(options) => Ok(options.contains("dhchap_secret=")),
        // A kernel that does not list its options predates authentication.
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(false),
        Err(error) => Err(Fault::io("read /dev/nvme-fabrics")(error)),
    }
}

/// Linux 6.1 accepts a key even if it was built without authentication, and then fails with EIO. Only its symbols
/// tell the difference. False if they are hidden.
pub(super) fn ignores_keys(root: &Path) -> bool {
    let has = |symbol: &str| {
        File::open(root.join("proc/kallsyms")).is_ok_and(|file| {
            BufReader::new(file).lines().map_while(|line| line.ok()).any(|line| line.contains(symbol))
        })
    };
    !has("nvme_auth_negotiate") && has("nvmf_connect_admin_queue")
}

pub(super) fn has_multipath(root: &Path) -> bool {
    match attribute(root, "sys/module/nvme_core/parameters/multipath") {
        Some(flag) => flag == "Y",
        // RHEL 10 always has multipath, and so no switch for it.
        None => root.join("sys/module/nvme_core/parameters/iopolicy").exists(),
    }
}
