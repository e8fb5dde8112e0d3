//! LUKS2 on a volume's disk, through the kernel's dm-crypt.

use super::mapping_name::mapping;
use super::program::Program;
use super::sysfs;
use crate::node::error::{Fault, Result};
use crate::node::request::{Passphrase, VolumeId};

/// cryptsetup's exit code for a passphrase that opens no key slot.
const WRONG_PASSPHRASE: i32 = 2;

/// The plugin's container cannot wait for the host's udev, or take its locks.
fn program<'a>(name: &'a str, passphrase: Option<&'a Passphrase>) -> Program<'a> {
    Program { env: &[("DM_DISABLE_UDEV", "1")], input: passphrase.map(Passphrase::as_str), ..Program::new(name) }
}

pub(super) fn format(device: &str, passphrase: &Passphrase) -> Result<()> {
    let args = [
        "luksFormat",
        "--batch-mode",
        "--disable-locks",
        "--type=luks2",
        "--cipher=aes-xts-plain64",
        "--key-size=512",
        // Pools write whole 4 KiB blocks atomically.
        "--sector-size=4096",
        &format!("--offset={}", crate::content::LUKS_HEADER_BYTES / 512),
        // The default takes up to 1 GiB for each volume that is being opened.
        "--pbkdf=argon2id",
        "--pbkdf-memory=65536",
        "--pbkdf-parallel=1",
        "--pbkdf-force-iterations=4",
        "--key-file=-",
        device,
    ];
    program("cryptsetup", Some(passphrase)).run(&args).map(drop)
}

pub(super) fn open(volume: &VolumeId, disk: &str, passphrase: &Passphrase) -> Result<()> {
    let (device, name) = (super::device(disk), mapping(volume, disk));
    // With the key in the kernel keyring, a resize would need the passphrase again.
    let options = ["--type=luks2", "--disable-locks", "--disable-keyring", "--allow-discards", "--key-file=-"];
    match program("cryptsetup", Some(passphrase)).run(&[&["open", &device, &name], &options[..]].concat()) {
        Err(Fault::Program { status, .. }) if status.code() == Some(WRONG_PASSPHRASE) => Err(Fault::WrongPassphrase),
        result => result.map(drop),
    }
}

pub(super) fn resize(volume: &VolumeId, disk: &str) -> Result<()> {
    program("cryptsetup", None).run(&["resize", "--disable-locks", &mapping(volume, disk)]).map(drop)
}

/// Uses dmsetup, because `cryptsetup close` reads the disk and would hang on a dead session.
pub(super) fn close(volume: &VolumeId) -> Result<()> {
    let own = mapping(volume, "");
    for name in sysfs::mappings().filter(|name| name.starts_with(&own)) {
        let removed = program("dmsetup", None).run(&["remove", "--deferred", &name]);
        if sysfs::mappings().any(|left| left == name) {
            removed?;
        }
    }
    Ok(())
}
