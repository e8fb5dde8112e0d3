//! Decides whether a volume may be formatted, and records its first use.

use crate::capability::FsType;
use crate::content::Content;
use crate::node::catalog::{Catalog, Entry};
use crate::node::error::{Fault, Result};
use crate::node::host::{Disk, Host};
use crate::node::request::Stage;
use crate::node::superblock::Probe;

/// Status updates by the operator also change the resource version.
const MAX_CONFLICTS: usize = 8;

/// Why a used volume that starts with zeroes is left alone.
pub(super) const USED_BUT_EMPTY: &str = "it has been used before and may hold data, although it starts with zeroes; \
    if it was reverted or restored to a time before its first mount, choose a later time";

/// Fails if the request's attachment is no longer current.
pub(super) fn current_entry(catalog: &dyn Catalog, request: &Stage) -> Result<Entry> {
    let entry = catalog.get(&request.volume)?.ok_or_else(|| Fault::NoVolume(request.volume.as_str().into()))?;
    if entry.users.contains(&request.attachment.chap_user) { Ok(entry) } else { Err(Fault::Revoked) }
}

/// Moves the content record forward. Fails if another node has moved it past `content`.
pub(super) fn advance(catalog: &dyn Catalog, request: &Stage, mut entry: Entry, content: Content) -> Result<Entry> {
    for _ in 0..MAX_CONFLICTS {
        if entry.content == content {
            return Ok(entry);
        }
        if entry.content > content {
            break;
        }
        entry = match catalog.set_content(&request.volume, &entry, content)? {
            Some(updated) => updated,
            None => current_entry(catalog, request)?,
        };
    }
    Err(Fault::Busy)
}

/// Leaves a checked or new file system on the disk, and the volume recorded as used.
pub(super) fn prepare(
    host: &dyn Host,
    catalog: &dyn Catalog,
    request: &Stage,
    mut entry: Entry,
    disk: &Disk,
    wanted: FsType,
) -> Result<()> {
    if needs_format(entry.content, host.probe(disk)?, wanted)? {
        if request.attachment.read_only {
            return Err(Fault::WillNotFormat { wanted: wanted.name(), reason: "it is attached read-only" });
        }
        let zeroed = entry.content == Content::Blank;
        entry = advance(catalog, request, entry, Content::Formatting)?;
        host.format(disk, wanted, zeroed)?;
    } else if !request.options.is_read_only() {
        host.fsck(disk, wanted)?;
    }
    advance(catalog, request, entry, Content::Used).map(drop)
}

fn needs_format(content: Content, probe: Probe, wanted: FsType) -> Result<bool> {
    let refuse = |reason| Err(Fault::WillNotFormat { wanted: wanted.name(), reason });
    match (content, probe) {
        // An interrupted mkfs can leave anything behind, including a valid superblock.
        (Content::Formatting, _) | (Content::Blank, Probe::Zeroes) => Ok(true),
        (_, Probe::Formatted { file_system, .. }) if file_system == wanted => Ok(false),
        (_, Probe::Formatted { file_system, .. }) => {
            Err(Fault::WrongFileSystem { wanted: wanted.name(), found: file_system.name() })
        }
        (Content::Blank, Probe::Unknown) => refuse("it contains unrecognised data"),
        (Content::Used, Probe::Zeroes) => refuse(USED_BUT_EMPTY),
        (Content::Used, Probe::Unknown) => refuse("it has been used before and may hold data"),
    }
}
