//! Translates mount(8) options into the flags and data of mount(2).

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
