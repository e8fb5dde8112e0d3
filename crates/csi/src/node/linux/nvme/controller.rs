//! The NVMe controllers of Ballast's volumes, read from sysfs.

use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use ballast_api::nvme::{HOST_PREFIX, split_host};

use crate::node::error::{Fault, Result};
use crate::node::linux::sysfs::{self, attribute, children, file_name};
use crate::node::request::VolumeId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Serving,
    /// Connected, but its namespace is inaccessible.
    Standby,
    /// Connecting, or scanning for its namespace.
    Connecting,
    Deleting,
}

pub(super) struct Controller {
    pub directory: PathBuf,
    pub volume: VolumeId,
    /// Empty if the host NQN is not an attachment's.
    pub user: String,
    pub portal: Option<SocketAddr>,
    pub state: State,
    /// The kernel name of the namespace's block device.
    pub disk: Option<String>,
}

pub(super) fn list(root: &Path, volume: Option<&VolumeId>) -> Result<Vec<Controller>> {
    let entries = match fs::read_dir(root.join("sys/class/nvme")) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(Fault::io("list NVMe controllers"))?,
    };
    Ok(entries.flatten().filter_map(|entry| read(entry.path(), volume)).collect())
}

/// `None` also for a controller that disappears while it is being read.
fn read(directory: PathBuf, wanted: Option<&VolumeId>) -> Option<Controller> {
    let volume = sysfs::volume(&directory, "subsysnqn", wanted)?;
    let namespace = children(&directory, "nvme").next();
    let state = match (attribute(&directory, "state")?.as_str(), &namespace) {
        // A kernel without native multipath shows no ANA state.
        ("live", Some(namespace)) => match attribute(namespace, "ana_state").as_deref() {
            None | Some("optimized" | "non-optimized") => State::Serving,
            Some(_) => State::Standby,
        },
        ("deleting" | "deleting (no IO)" | "dead", _) => State::Deleting,
        _ => State::Connecting,
    };
    let user =
        split_host(&attribute(&directory, "hostnqn")?).0.strip_prefix(HOST_PREFIX).unwrap_or_default().to_owned();
    let portal = attribute(&directory, "address").as_deref().and_then(parse_address);
    let disk = namespace.and_then(|path| disk_name(&file_name(&path)?));
    Some(Controller { directory, volume, user, portal, state, disk })
}

fn parse_address(text: &str) -> Option<SocketAddr> {
    let value = |key: &str| text.split(',').find_map(|pair| pair.strip_prefix(key));
    Some(SocketAddr::new(value("traddr=")?.parse().ok()?, value("trsvcid=")?.parse().ok()?))
}

/// With native multipath, `nvme1c2n3` is the hidden path of the disk `nvme1n3` through controller 2.
fn disk_name(namespace: &str) -> Option<String> {
    let (owner, number) = namespace.strip_prefix("nvme")?.split_once('n')?;
    let subsystem = owner.split_once('c').map_or(owner, |(subsystem, _)| subsystem);
    Some(format!("nvme{}n{}", subsystem.parse::<u32>().ok()?, number.parse::<u32>().ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::node::tests::seeded())]

        #[test]
        fn an_address_is_read_among_other_fields(ip in any::<IpAddr>(), port in any::<u16>()) {
            let text = format!("traddr={ip},trsvcid={port},host_traddr=::1,src_addr=::1");
            prop_assert_eq!(parse_address(&text), Some(SocketAddr::new(ip, port)));
            prop_assert_eq!(parse_address(&text[1..]), None);
        }

        #[test]
        fn a_hidden_path_names_its_disk(numbers in any::<[u32; 3]>(), junk in "[^0-9]{1,8}") {
            let [subsystem, controller, number] = numbers;
            let disk = format!("nvme{subsystem}n{number}");
            let (path, malformed) = (format!("nvme{subsystem}c{controller}n{number}"), format!("{disk}{junk}"));
            prop_assert_eq!(disk_name(&path), Some(disk.clone()));
            prop_assert_eq!(disk_name(&malformed), None);
            prop_assert_eq!(disk_name(&disk), Some(disk.clone()));
        }
    }
}
