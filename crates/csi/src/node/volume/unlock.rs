//! Opens an encrypted volume, and writes the LUKS header of a new one.

use super::{format, session};
use crate::content::Content;
use crate::node::catalog::{Catalog, Entry};
use crate::node::error::{Fault, Result};
use crate::node::host::{Disk, Host};
use crate::node::request::Stage;
use crate::node::superblock::Probe;

/// Returns the decrypted disk. A volume that a pod has had is never given a new header.
pub(super) fn unlock(
    host: &dyn Host,
    catalog: &dyn Catalog,
    request: &Stage,
    mut entry: Entry,
    disk: &Disk,
) -> Result<(Entry, Disk)> {
    let passphrase = request.passphrase.as_ref().ok_or(Fault::NoPassphrase)?;
    let refuse = |reason| Err(Fault::WillNotEncrypt(reason));
    match (entry.content, host.probe(disk)?) {
        (Content::Formatting, _) | (Content::Blank, Probe::Zeroes) => {
            if request.attachment.read_only {
                return refuse("it is attached read-only");
            }
            entry = format::advance(catalog, request, entry, Content::Formatting)?;
            host.encrypt(disk, passphrase)?;
        }
        (_, Probe::Formatted { .. }) => return refuse("it contains an unencrypted file system"),
        (Content::Used, Probe::Zeroes) => return refuse(format::USED_BUT_EMPTY),
        (_, Probe::Unknown) => {}
    }
    host.unlock(&request.volume, disk, passphrase)?;
    let unlocked = session::wait_for(host, "the decrypted disk", || {
        let disk = session::disk(host, &request.volume, &request.attachment.chap_user)?;
        Ok(disk.filter(|disk| disk.ciphertext.is_some() && host.can_open(disk)))
    })?;
    Ok((entry, unlocked))
}
