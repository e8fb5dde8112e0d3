//! Translates mount(8) options into the flags and data of mount(2).

use std::net::IpAddr;

use ballast_share::NFS_PORT;
use rustix::mount::MountFlags;

use super::error::{Fault, Result};
use crate::capability::FsType;

/// The kernel truncates mount data at one page. This leaves space for the driver's own options.
const MAX_BYTES: usize = 4000;

/// The option that sets a flag, the option that clears it, and the flag.
const FLAGS: [(&str, &str, MountFlags); 13] = [
    ("ro", "rw", MountFlags::RDONLY),
    ("nosuid", "suid", MountFlags::NOSUID),
    ("nodev", "dev", MountFlags::NODEV),
    ("noexec", "exec", MountFlags::NOEXEC),
    ("sync", "async", MountFlags::SYNCHRONOUS),
    ("dirsync", "nodirsync", MountFlags::DIRSYNC),
    ("noatime", "atime", MountFlags::NOATIME),
    ("nodiratime", "diratime", MountFlags::NODIRATIME),
    ("relatime", "norelatime", MountFlags::RELATIME),
    ("strictatime", "nostrictatime", MountFlags::STRICTATIME),
    ("lazytime", "nolazytime", MountFlags::LAZYTIME),
    ("nosymfollow", "symfollow", MountFlags::NOSYMFOLLOW),
    ("silent", "loud", MountFlags::SILENT),
];

/// The options of a shared volume that go to its NFS clients. The others go to its server's file system.
const NFS_TUNABLE: [&str; 13] = [
    "ac",
    "noac",
    "actimeo",
    "acregmin",
    "acregmax",
    "acdirmin",
    "acdirmax",
    "cto",
    "nocto",
    "lookupcache",
    "nconnect",
    "rsize",
    "wsize",
];
/// Failover and locking depend on the driver's choice of these.
const NFS_FIXED: [&str; 16] = [
    "vers",
    "nfsvers",
    "minorversion",
    "hard",
    "soft",
    "softerr",
    "timeo",
    "retrans",
    "lock",
    "nolock",
    "local_lock",
    "proto",
    "port",
    "resvport",
    "noresvport",
    "sec",
];

fn name(option: &str) -> &str {
    option.split_once('=').map_or(option, |(name, _)| name)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MountOptions {
    pub flags: MountFlags,
    data: Vec<String>,
}

impl MountOptions {
    /// Each entry may be a comma-separated list. Later options override earlier ones.
    pub(super) fn parse(entries: &[String]) -> Result<Self> {
        let invalid = |problem: String| Err(Fault::argument("mount_flags", problem));
        let list = entries.join(",");
        if list.len() > MAX_BYTES {
            return invalid(format!("must not exceed {MAX_BYTES} bytes"));
        }
        if list.contains('\0') || !list.matches('"').count().is_multiple_of(2) {
            return invalid("must not contain a NUL byte or an unclosed quote".into());
        }
        let mut options = Self { flags: MountFlags::empty(), data: Vec::new() };
        // SELinux contexts contain commas inside quotes.
        let mut quoted = false;
        let separator = |character| {
            quoted ^= character == '"';
            character == ',' && !quoted
        };
        for option in list.split(separator).map(str::trim) {
            match option {
                "" | "defaults" | "auto" | "noauto" | "nofail" | "nouser" | "_netdev" => {}
                _ if option.starts_with("x-") => {}
                "bind" | "rbind" | "move" | "remount" | "loop" => return invalid(format!("must not contain {option}")),
                _ => match FLAGS.iter().find(|(set, clear, _)| option == *set || option == *clear) {
                    Some((set, _, flag)) => options.flags.set(*flag, option == *set),
                    None => options.data.push(option.to_owned()),
                },
            }
        }
        Ok(options)
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.flags.contains(MountFlags::RDONLY)
    }

    pub(super) fn or_read_only(mut self, read_only: bool) -> Self {
        self.flags.set(MountFlags::RDONLY, read_only || self.is_read_only());
        self
    }

    /// nfs-ganesha acknowledges a change to a directory without syncing it, so the file system must.
    pub(super) fn for_nfs_server(mut self, file_system: Option<FsType>) -> Self {
        self.flags = (self.flags | MountFlags::DIRSYNC) - MountFlags::RDONLY - MountFlags::NOEXEC;
        self.data.retain(|option| !NFS_TUNABLE.contains(&name(option)) && !NFS_FIXED.contains(&name(option)));
        self.data.extend((file_system == Some(FsType::Xfs)).then(|| String::from("wsync")));
        self
    }

    pub(super) fn for_nfs_client(mut self) -> Result<Self> {
        if let Some(fixed) = self.data.iter().map(|option| name(option)).find(|name| NFS_FIXED.contains(name)) {
            return Err(Fault::argument("mount_flags", format!("must not contain {fixed}, which the driver sets")));
        }
        self.data.retain(|option| NFS_TUNABLE.contains(&name(option)));
        Ok(self)
    }

    /// The short timeout makes the client drop a dead connection after 9 s, and never fails a request.
    /// Without `noresvport` it would reconnect from the same port, which conntrack routes to the dead pod.
    pub(super) fn nfs_data(&self, server: IpAddr) -> String {
        let protocol = if server.is_ipv6() { "tcp6" } else { "tcp" };
        let own = format!("vers=4.1,proto={protocol},addr={server},port={NFS_PORT},sec=sys");
        self.data.iter().fold(own + ",hard,timeo=30,retrans=2,noresvport", |list, option| list + "," + option)
    }

    /// The options for the file system: the driver's, then the user's.
    pub(super) fn data(&self, file_system: FsType) -> String {
        let own = match file_system {
            // Stops at the first error, which also makes the error visible as a volume condition.
            FsType::Ext4 => "errors=remount-ro",
            // A clone has the UUID of its source.
            FsType::Xfs => "nouuid",
        };
        self.data.iter().fold(own.to_owned(), |list, option| list + "," + option)
    }
}
