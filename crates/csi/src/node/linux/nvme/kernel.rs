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

/// Must precede a connect, because a kernel logs an option that it does not know, with its value.
pub(super) fn prepare(root: &Path, host_root: &Path) -> Result<()> {
    if !root.join("sys/module/nvme_tcp").exists() {
        with_root(host_root, load)?;
    }
    match fs::read_to_string(root.join(FABRICS)) {
        Ok(options) if options.contains("dhchap_secret=") => Ok(()),
        Err(error) if error.kind() != ErrorKind::InvalidInput => Err(Fault::io("read /dev/nvme-fabrics")(error)),
        // A kernel that does not list its options predates authentication.
        _ => Err(Fault::NoNvmeAuthentication),
    }
}

fn load() -> Result<()> {
    let path = locate("modprobe").ok_or_else(|| Fault::NoNvmeTcp(String::from("the node has no modprobe")))?;
    let modprobe = Program { timeout: Some(MODPROBE_TIMEOUT), ..Program::new(&path) };
    modprobe.run(&["nvme-tcp"]).map(drop).map_err(|fault| Fault::NoNvmeTcp(fault.to_string()))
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
    attribute(root, "sys/module/nvme_core/parameters/multipath").is_some_and(|flag| flag == "Y")
}
