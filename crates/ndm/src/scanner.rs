//! Scans the node: combines the device tree, the devices' contents and the sparse files.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use ballast_api::k8s::device::DeviceHealth;

use crate::config::Config;
use crate::content::{Content, Probes};
use crate::device::{Selection, devices, path, select};
use crate::error::NdmError;
use crate::plan::Scan;
use crate::smart::Smart;
use crate::sparse;
use crate::tree::{Roots, Tree};

/// The total timeout for reading all devices of a scan.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// After this many scans have waited for udev, later ones report the device from sysfs alone.
const MAX_UDEV_WAIT_SCANS: u32 = 10;

/// Scans a node's block devices and sparse files.
#[derive(Debug)]
pub struct Scanner {
    node: String,
    roots: Roots,
    config: Config,
    sparse_dir: Option<PathBuf>,
    probes: Probes,
    smart: Option<Smart>,
    /// The scans so far of each device that udev has not processed.
    waited: BTreeMap<String, u32>,
}

impl Scanner {
    /// Creates a scanner for the named node.
    pub fn new(node: String, roots: Roots, config: Config, sparse_dir: Option<PathBuf>, smart: Option<Smart>) -> Self {
        Self { node, roots, config, sparse_dir, probes: Probes::new(PROBE_TIMEOUT), smart, waited: BTreeMap::new() }
    }

    /// Translates a device path on the node to its path for this process.
    pub fn device(&self, path: &str) -> PathBuf {
        self.roots.device(path)
    }

    /// The SMART results behind the text in the last [`Scan::health`], by path.
    pub fn health(&self) -> BTreeMap<String, DeviceHealth> {
        self.smart.as_ref().map(Smart::results).unwrap_or_default()
    }

    fn select(&mut self, tree: &Tree) -> Selection {
        let mut selection = select(tree, &self.config, true);
        let count = |name: &String| (name.clone(), self.waited.get(name).map_or(1, |scans| scans.saturating_add(1)));
        self.waited = selection.unsettled.iter().map(count).collect();
        selection.listed.extend(selection.unsettled.extract_if(.., |name| self.waited[name] > MAX_UDEV_WAIT_SCANS));
        selection.listed.sort();
        selection
    }

    /// Scans all block devices and sparse files.
    pub async fn scan(&mut self) -> Result<(Scan, Selection), NdmError> {
        let roots = self.roots.clone();
        let tree = tokio::task::spawn_blocking(move || Tree::read(&roots)).await??;
        let selection = self.select(&tree);
        let files = match self.sparse_dir.clone() {
            Some(dir) => tokio::task::spawn_blocking(move || sparse::list(&dir)).await??,
            None => Vec::new(),
        };
        let nodes = selection.listed.iter().map(|name| (name.clone(), self.roots.device(&path(name))));
        let named = files.iter().map(|file| (file.display().to_string(), file.clone()));
        let contents = self.probes.read(nodes.chain(named).collect()).await;
        let mut found = devices(&self.node, &tree, &selection, &contents);
        let health = match &mut self.smart {
            Some(smart) => {
                let disks = found.iter().filter(|device| device.kind == "disk");
                let disks = disks.map(|disk| (disk.path.clone(), self.roots.device(&disk.path)));
                smart.check(&disks.collect::<Vec<_>>()).await
            }
            None => BTreeMap::new(),
        };
        let unread = Content::Unreadable(String::from("it was not read"));
        for file in &files {
            // Skip a file that was deleted during the scan.
            if let Ok(meta) = file.metadata() {
                let content = contents.get(&file.display().to_string()).unwrap_or(&unread);
                found.push(sparse::device(file, meta.len(), content));
            }
        }
        Ok((Scan { devices: found, unsettled: !selection.unsettled.is_empty(), health }, selection))
    }
}
