//! Reconciles this node's devices: scans them, wipes released ones, and updates their objects.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::time::Duration;

use ballast_api::k8s::{BlockDevice, Disk};
use kube::ResourceExt as _;
use kube::runtime::watcher::{Error as WatchError, Event};
use tokio::time::Instant;

use super::cache::Cache;
use super::cluster::{Cluster, Written};
use crate::error::NdmError;
use crate::plan::{
    Desired, Gone, Node, Objects, Release, Scan, Wipes, Write, desired, farewell, is_released, label_health, releases,
    writes,
};
use crate::scanner::Scanner;
use crate::sparse;

/// How long another node's liveness is cached.
const NODE_LIVENESS_TTL: Duration = Duration::from_secs(30);
/// The maximum number of rounds per reconcile. One write can require another, such as a new object's status.
const MAX_ROUNDS: usize = 4;
const FIRST_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// The result of [`Manager::step`].
#[derive(Debug, Default)]
pub(super) struct Step {
    /// A device was wiped, or is still waiting for udev.
    pub(super) needs_rescan: bool,
}

pub(super) struct Manager {
    cluster: Cluster,
    node: Node,
    scanner: Scanner,
    devices: Cache<BlockDevice>,
    disks: Cache<Disk>,
    scan: Option<Scan>,
    wipes: Wipes,
    /// The next retry of failed wipes, and the current backoff. It starts short: usually the pool is just stopping.
    wipe_retry: Option<(Instant, Duration)>,
    /// For other nodes: the time of the last check, and whether the node was down.
    nodes: BTreeMap<String, (Instant, bool)>,
    /// The last write for each [`write_key`], and the resource version that it produced.
    written: HashMap<String, (Write, Option<String>)>,
    retry: Option<(Instant, Duration)>,
}

impl Manager {
    pub(super) fn new(cluster: Cluster, node: Node, scanner: Scanner) -> Self {
        Self {
            cluster,
            node,
            scanner,
            devices: Cache::new(),
            disks: Cache::new(),
            scan: None,
            wipes: Wipes::default(),
            wipe_retry: None,
            nodes: BTreeMap::new(),
            written: HashMap::new(),
            retry: None,
        }
    }

    pub(super) fn device_event(&mut self, event: Result<Event<BlockDevice>, WatchError>) {
        match event {
            Ok(event) => self.devices.apply_event(event),
            Err(error) => tracing::warn!(%error, "cannot watch BlockDevices; retrying"),
        }
    }

    pub(super) fn disk_event(&mut self, event: Result<Event<Disk>, WatchError>) {
        match event {
            Ok(event) => self.disks.apply_event(event),
            Err(error) => tracing::warn!(%error, "cannot watch Disks; retrying"),
        }
    }

    /// When to retry failed writes.
    pub(super) fn retry_at(&self) -> Option<Instant> {
        self.retry.map(|(at, _)| at)
    }

    /// When to retry failed wipes.
    pub(super) fn wipe_retry_at(&self) -> Option<Instant> {
        self.wipe_retry.map(|(at, _)| at)
    }

    /// Lets the next step retry failed wipes, and doubles their backoff.
    pub(super) fn retry_wipes(&mut self) {
        self.wipes.trouble.clear();
        self.wipe_retry = self.wipe_retry.map(|(_, wait)| {
            let wait = (wait * 2).min(MAX_BACKOFF);
            (Instant::now() + wait, wait)
        });
    }

    pub(super) async fn step(&mut self, should_scan: bool) -> Step {
        let mut step = Step::default();
        if should_scan {
            match self.scanner.scan().await {
                Ok((scan, _)) => {
                    step.needs_rescan = scan.unsettled;
                    if self.scan.as_ref() != Some(&scan) {
                        tracing::info!(devices = scan.devices.len(), "the node's devices changed");
                    }
                    self.scan = Some(scan);
                }
                // Keep the previous scan: a failure does not mean that the disks are gone.
                Err(error) => tracing::error!(%error, "cannot scan the node's devices"),
            }
        }
        if !self.devices.is_complete() || !self.disks.is_complete() || self.scan.is_none() {
            return step;
        }
        if self.retry.is_some_and(|(at, _)| at > Instant::now()) {
            return step;
        }
        match self.reconcile().await {
            Ok(wiped) => {
                self.retry = None;
                step.needs_rescan |= wiped;
                self.wipe_retry = match self.wipes.trouble.is_empty() {
                    true => None,
                    false => self.wipe_retry.or(Some((Instant::now() + FIRST_BACKOFF, FIRST_BACKOFF))),
                };
            }
            Err(error) => {
                let wait = self.retry.map_or(FIRST_BACKOFF, |(_, wait)| (wait * 2).min(MAX_BACKOFF));
                tracing::warn!(%error, seconds = wait.as_secs(), "retrying");
                self.retry = Some((Instant::now() + wait, wait));
            }
        }
        step
    }

    /// Marks all devices of this node as unknown.
    pub(super) async fn mark_devices_unknown(&mut self) {
        for write in farewell(&self.node, &self.objects()) {
            if let Err(error) = self.cluster.write(&write).await {
                tracing::warn!(%error, "cannot mark this node's devices as unknown");
                return;
            }
        }
    }

    fn objects(&self) -> Objects {
        Objects { devices: self.devices.objects().clone(), disks: self.disks.objects().clone() }
    }

    /// Brings the objects to their desired state. Returns whether a device was wiped.
    async fn reconcile(&mut self) -> Result<bool, NdmError> {
        let scan = self.scan.clone().unwrap_or_default();
        let mut wiped = false;
        for _ in 0..MAX_ROUNDS {
            let objects = self.objects();
            let mut wanted = self.wanted(&scan, &objects).await;
            label_health(&mut wanted, &self.scanner.health());
            // Forget a wipe once the device is no longer released, so that its next release wipes it again.
            let released = |name: &String| objects.devices.get(name).is_some_and(is_released);
            self.wipes.cleaned.retain(released);
            for release in releases(&wanted, &objects, &self.wipes.cleaned) {
                if !self.wipes.trouble.contains_key(&release.name) {
                    wiped |= self.release(release).await;
                }
            }
            let mut due = writes(&self.node, &wanted, &objects, !scan.unsettled, &self.wipes);
            due.retain(|write| !self.is_repeated(write, &objects));
            if due.is_empty() {
                break;
            }
            for write in due {
                self.write(write).await?;
            }
        }
        Ok(wiped)
    }

    async fn wanted(&mut self, scan: &Scan, objects: &Objects) -> Vec<Desired> {
        let (wanted, contested) = desired(&self.node, scan, objects, &Gone::new());
        if contested.is_empty() {
            return wanted;
        }
        let mut gone = Gone::new();
        for name in contested {
            let known = self.nodes.get(&name).filter(|(checked_at, _)| checked_at.elapsed() < NODE_LIVENESS_TTL);
            let is_gone = match known {
                Some((_, is_gone)) => *is_gone,
                None => {
                    let is_gone = self.cluster.is_gone(&name).await;
                    self.nodes.insert(name.clone(), (Instant::now(), is_gone));
                    if !is_gone {
                        tracing::warn!(node = name, "a local device has the same identity as a device on another node");
                    }
                    is_gone
                }
            };
            if is_gone {
                gone.insert(name);
            }
        }
        desired(&self.node, scan, objects, &gone).0
    }

    /// Wipes a released device, or recreates a released sparse file. Returns whether it succeeded.
    async fn release(&mut self, release: Release) -> bool {
        let Release { name, path, sparse, in_use } = release;
        if let Some(why) = in_use {
            tracing::warn!(name, path, why, "the device cannot be wiped");
            self.wipes.trouble.insert(name, why);
            return false;
        }
        tracing::info!(name, path, "wiping a device released by its pool");
        let target = if sparse { PathBuf::from(&path) } else { self.scanner.device(&path) };
        let work = tokio::task::spawn_blocking(move || -> Result<(), NdmError> {
            if sparse {
                sparse::recreate(&target)?;
            } else {
                ballast_pool::wipe(&target).map_err(sparse::SparseError::from)?;
            }
            Ok(())
        });
        match work.await.map_err(NdmError::from).and_then(|result| result) {
            Ok(()) => {
                self.wipes.cleaned.insert(name);
                true
            }
            Err(error) => {
                tracing::warn!(name, path, %error, "the device cannot be wiped");
                self.wipes.trouble.insert(name, error.to_string());
                false
            }
        }
    }

    async fn write(&mut self, write: Write) -> Result<(), NdmError> {
        let version = match self.cluster.write(&write).await? {
            Written::Device(object) => {
                let version = object.resource_version();
                self.devices.put(*object);
                version
            }
            Written::Disk(object) => {
                let version = object.resource_version();
                self.disks.put(*object);
                version
            }
            Written::Stale => return Ok(()),
        };
        tracing::debug!(?write, "written");
        self.written.insert(write_key(&write), (write, version));
        Ok(())
    }

    /// Whether this same write produced the object's current version. If the object still differs, another field
    /// manager owns one of the fields, and repeating the write would not help.
    fn is_repeated(&self, write: &Write, objects: &Objects) -> bool {
        let version = match write {
            Write::Device(name, _) | Write::DeviceStatus(name, _) | Write::Unclaim(name, _) => {
                objects.devices.get(name).and_then(|object| object.resource_version())
            }
            Write::Disk(name, _) | Write::DiskStatus(name, _) => {
                objects.disks.get(name).and_then(|object| object.resource_version())
            }
        };
        self.written
            .get(&write_key(write))
            .is_some_and(|(last, produced)| last == write && version.is_some() && *produced == version)
    }
}

/// Identifies the object, and the part of it, that a write changes.
fn write_key(write: &Write) -> String {
    match write {
        Write::Device(name, _) => format!("device {name}"),
        Write::DeviceStatus(name, _) => format!("device status {name}"),
        Write::Unclaim(name, _) => format!("claim {name}"),
        Write::Disk(name, _) => format!("disk {name}"),
        Write::DiskStatus(name, _) => format!("disk status {name}"),
    }
}
