//! `ballast volume create --peers`: creates a volume in standalone pools, and adds it to a target's volume file.
//!
//! The file is written last. A volume that it lists may have held data, so it is never created again.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, ensure};
use ballast_api::{BLOCK_SIZE, Frontend, VolumeId};
use ballast_local::cluster::standalone;
use rustix::fs::{FlockOperation, flock};
use serde_json::{Value, json};

use crate::cli::VolumeCreateArgs;
use crate::hints;

pub(super) async fn create(args: &VolumeCreateArgs, peers: &Path, volumes: &Path) -> anyhow::Result<()> {
    let (name, shown) = (args.name.as_str(), volumes.display());
    let replicas = args.replicas.map(usize::try_from).transpose()?;
    let blocks = args.size.0.div_ceil(BLOCK_SIZE as u64);
    let iqn = args.protocol.unwrap_or_default().qualify(name);
    let file = LockedFile::open(volumes).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => anyhow!("another command has locked the directory of {shown}; retry"),
        _ => anyhow!("cannot open the directory of {shown}: {error}"),
    })?;
    let (listed, mut document) = hints::volumes_to_edit(volumes)?;
    if let Some(known) = listed.iter().find(|known| known.name == name || known.iqn == iqn) {
        let is_same = known.name == name
            && known.blocks == blocks
            && replicas.is_none_or(|count| count == known.replicas.len())
            && args.protocol.is_none_or(|protocol| protocol == Frontend::of_name(&known.iqn));
        ensure!(is_same, "{shown} already lists volume {} with other settings; choose another name", known.name);
        args.output.message(&format!("{shown} already lists volume {name}; nothing was changed"));
        return print_result(args, VolumeId::from_slice(&known.volume)?, &known.iqn);
    }
    let entries = document.get_mut("volumes").and_then(Value::as_array_mut);
    let entries = entries.with_context(|| format!("{shown} needs a list with the exact key \"volumes\""))?;

    let peers = BTreeMap::from_iter(hints::required_peers(peers)?);
    let volume = standalone::create(&peers, &args.name, args.size, replicas).await?;
    ensure!(
        listed.iter().all(|known| known.volume != volume.id.to_bytes()),
        "{shown} already lists the pools' volume {name} under another name; nothing was changed"
    );
    let holders = peers.iter().filter(|(pool, _)| volume.pools.contains(pool));
    let holders: Vec<Value> = holders.map(|(pool, at)| json!({"pool": pool, "endpoint": at.to_string()})).collect();
    entries.push(json!({"volume": volume.id, "name": name, "iqn": iqn, "blocks": blocks, "replicas": holders}));
    file.replace(&format!("{document:#}\n")).map_err(|error| {
        anyhow!("volume {name} exists, but {shown} cannot be written: {error}; run the command again")
    })?;
    let event = if volume.is_new { "created" } else { "found in the pools" };
    args.output.message(&format!("volume {name} {event}, {}: {iqn}", args.size));
    args.output.message(&format!("to serve it, start or restart the target with --volumes {shown}"));
    print_result(args, volume.id, &iqn)
}

fn print_result(args: &VolumeCreateArgs, id: VolumeId, iqn: &str) -> anyhow::Result<()> {
    let protocol = Frontend::of_name(iqn);
    args.output.result(&json!({"name": args.name, "id": id, "iqn": iqn, "protocol": protocol, "served": null}))
}

/// The lock is on the directory, because the file may be missing, and is replaced by a rename.
struct LockedFile {
    path: PathBuf,
    directory: File,
}

impl LockedFile {
    fn open(path: &Path) -> io::Result<Self> {
        // A dangling link is an error, because its file may list the volume.
        let path = if path.is_symlink() { fs::canonicalize(path)? } else { std::path::absolute(path)? };
        let directory = File::open(path.parent().unwrap_or(&path))?;
        flock(&directory, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Self { path, directory })
    }

    /// Atomic and durable.
    fn replace(&self, text: &str) -> io::Result<()> {
        let temporary = self.path.with_extension("ballast-partial");
        // What an interrupted attempt has left.
        _ = fs::remove_file(&temporary);
        let mut file = File::create_new(&temporary)?;
        if let Ok(old) = fs::metadata(&self.path) {
            // The target may run as another user.
            fchown(&file, Some(old.uid()), Some(old.gid()))?;
            file.set_permissions(old.permissions())?;
        }
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, &self.path)?;
        self.directory.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_file_keeps_its_owner() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("volumes.json");
        if fchown(File::create(&path).unwrap(), Some(7), Some(8)).is_err() {
            println!("SKIPPED: changing an owner needs root");
            return;
        }
        LockedFile::open(&path).unwrap().replace("{}").unwrap();
        let new = fs::metadata(&path).unwrap();
        assert_eq!((new.uid(), new.gid(), new.len()), (7, 8, 2));
    }
}
