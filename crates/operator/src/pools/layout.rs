//! Exact RAID groups for a StoragePoolClaim, and the steps that lead from its pools to them. No I/O.
//!
//! A claim's device list cannot express which devices mirror each other, so the claim of a
//! CStorPoolCluster carries a [`Layout`] in an annotation. [`Layout::select`] then replaces
//! `select::select`.

use ballast_api::k8s::pool::{DeviceGroup, PoolSpec};
use ballast_api::k8s::{BlockDevice, CStorPool, StoragePoolClaim, labels};
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};

use super::device::{host_of, ineligibility, is_sparse, path_of};
use super::mirrors::{self, Swap};
use super::moved;
use super::select::{Growth, Pick, PickedDevice, Selection, device_names, retire};

/// The annotation that holds a [`Layout`] as JSON.
pub(crate) const ANNOTATION: &str = "openebs.io/pool-layout";

/// No node and no device appears twice, and every mirror has two devices.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Layout {
    pub(crate) pools: Vec<PoolLayout>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PoolLayout {
    /// The node's kubernetes.io/hostname label.
    pub(crate) host: String,
    /// BlockDevice names.
    pub(crate) groups: Vec<Vec<String>>,
    pub(crate) spec: PoolSpec,
    /// The pool's cas.openebs.io/config annotation.
    pub(crate) config: String,
}

/// An edit that an existing pool cannot follow.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EditError {
    #[error("pool {0} cannot change its dataRaidGroupType; list only new devices to replace the whole pool")]
    Type(String),
    #[error(
        "a nodeSelector cannot move pool {pool} from node {host} to {wanted}. Select node {host}, or move the \
         pool's devices to {wanted} and then run `{}`",
        moved::command(pool, wanted)
    )]
    Node { pool: String, host: String, wanted: String },
    #[error(
        "{devices} cannot be removed from pool {pool}; replace one device of a mirror at a time, or list only new \
         devices to replace the whole pool"
    )]
    Removed { pool: String, devices: String },
    #[error("the mirror of {devices} in pool {pool} cannot be regrouped; restore its RAID group")]
    Regrouped { pool: String, devices: String },
}

/// The difference between a pool and its layout.
pub(crate) struct Edit<'a> {
    /// For mirrors, the legs of one group are adjacent.
    added: Vec<&'a str>,
    /// Mirror, old leg, new leg.
    replaced: Vec<(&'a DeviceGroup, &'a str, &'a str)>,
}

fn in_use(group: &DeviceGroup) -> impl Iterator<Item = &str> {
    group.block_device.iter().filter(|device| device.in_use_by_pool).map(|device| device.name.as_str())
}

fn uses(pool: &CStorPool, name: &str) -> bool {
    pool.spec.group.iter().flat_map(in_use).any(|used| used == name)
}

/// Whether the other leg of this mirror is still being resilvered. `mirrors::swap` puts a new leg directly
/// before the one it replaces. The new leg itself may be replaced again, because it may have failed.
fn is_resilver_source(group: &DeviceGroup, leg: &str) -> bool {
    group.block_device.windows(2).any(|pair| pair[0].in_use_by_pool && !pair[1].in_use_by_pool && pair[0].name != leg)
}

impl PoolLayout {
    pub(crate) fn devices(&self) -> impl Iterator<Item = &str> {
        self.groups.iter().flatten().map(String::as_str)
    }

    /// Pools are identified by their devices. An entry that shares no device with a pool describes
    /// a new pool.
    pub(crate) fn describes(&self, pool: &CStorPool) -> bool {
        pool.metadata.deletion_timestamp.is_none() && self.devices().any(|name| uses(pool, name))
    }

    /// Whether the pool has all of these devices and no replacement is in flight.
    pub(crate) fn is_applied_to(&self, pool: &CStorPool) -> bool {
        self.devices().all(|name| uses(pool, name)) && mirrors::leaving(&pool.spec).next().is_none()
    }

    /// The order of groups, and of the devices in them, does not matter.
    pub(crate) fn edit<'a>(&'a self, pool: &'a CStorPool) -> Result<Edit<'a>, EditError> {
        let legs = mirrors::legs_per_mirror(&pool.spec);
        if self.host != pool.spec.host_name {
            let (host, wanted) = (pool.spec.host_name.clone(), self.host.clone());
            return Err(EditError::Node { pool: pool.name_any(), host, wanted });
        }
        if mirrors::legs_for_type(&self.spec.pool_type) != Some(legs) {
            return Err(EditError::Type(pool.name_any()));
        }
        let added = self.devices().filter(|name| !uses(pool, name)).collect();
        let mut edit = Edit { added, replaced: Vec::new() };
        for group in &pool.spec.group {
            let (kept, removed): (Vec<_>, Vec<_>) =
                in_use(group).partition(|name| self.devices().any(|listed| listed == *name));
            if removed.len() >= legs {
                return Err(EditError::Removed { pool: pool.name_any(), devices: removed.join(" and ") });
            }
            if legs == 1 {
                continue;
            }
            match (&removed[..], kept.first().and_then(|leg| self.partner(leg))) {
                ([], Some(partner)) if kept.contains(&partner) => {}
                ([old], Some(new)) if !uses(pool, new) => {
                    edit.added.retain(|name| *name != new);
                    edit.replaced.push((group, old, new));
                }
                _ => {
                    let devices = in_use(group).collect::<Vec<_>>().join(" and ");
                    return Err(EditError::Regrouped { pool: pool.name_any(), devices });
                }
            }
        }
        Ok(edit)
    }

    fn partner(&self, leg: &str) -> Option<&str> {
        let group = self.groups.iter().find(|group| group.iter().any(|name| name == leg))?;
        group.iter().map(String::as_str).find(|name| *name != leg)
    }
}

impl Layout {
    /// `None` for an ordinary claim.
    pub(crate) fn of(claim: &StoragePoolClaim) -> Result<Option<Self>, serde_json::Error> {
        claim.annotations().get(ANNOTATION).map(|text| serde_json::from_str(text)).transpose()
    }

    /// The next steps for `claim`. `pools` are those of all claims; `usable` tests whether a node
    /// accepts pods.
    pub(crate) fn select(
        &self,
        claim: &str,
        devices: &[BlockDevice],
        pools: &[CStorPool],
        usable: &dyn Fn(&str) -> bool,
    ) -> Selection {
        let claim_pools =
            pools.iter().filter(|pool| pool.labels().get(labels::STORAGE_POOL_CLAIM).is_some_and(|c| c == claim));
        let (retained, obsolete): (Vec<_>, Vec<_>) =
            claim_pools.partition(|pool| self.pools.iter().any(|wanted| wanted.describes(pool)));
        let selection = Selection { wanted: self.pools.len(), present: retained.len(), ..Selection::default() };
        let mut planner = Planner { devices, pools, usable, selection };
        for wanted in &self.pools {
            match retained.iter().find(|pool| wanted.describes(pool)) {
                Some(pool) => planner.update(wanted, pool),
                None => planner.create(wanted),
            }
        }
        let mut selection = planner.selection;
        selection.retire = retire(&selection, &retained, &obsolete);
        selection
    }
}

/// Collects steps, and the reasons why others must wait.
struct Planner<'a> {
    devices: &'a [BlockDevice],
    pools: &'a [CStorPool],
    usable: &'a dyn Fn(&str) -> bool,
    selection: Selection,
}

impl Planner<'_> {
    fn create(&mut self, wanted: &PoolLayout) {
        if let Some(devices) = self.take(wanted, &wanted.devices().collect::<Vec<_>>()) {
            self.selection.picks.push(Pick { host_name: wanted.host.clone(), devices });
        }
    }

    fn update(&mut self, wanted: &PoolLayout, pool: &CStorPool) {
        let edit = match wanted.edit(pool) {
            Ok(edit) => edit,
            Err(error) => return self.selection.missing.push(error.to_string()),
        };
        for &(group, old, new) in &edit.replaced {
            let size = |name| self.device(name).map(|device| device.spec.capacity.storage);
            // A mirror is as large as its smallest leg.
            let needed = in_use(group).filter_map(size).min().unwrap_or(0);
            if is_resilver_source(group, old) {
                self.selection.missing.push(format!("{old} is replaced after the other leg has been resilvered"));
            } else if size(new).is_some_and(|size| size < needed) {
                self.selection.missing.push(format!("{new} is too small to replace {old}: {needed} bytes are needed"));
            } else if let Some(new) = self.take(wanted, &[new]).and_then(|mut devices| devices.pop()) {
                // One per pass: each is a conditional write of the same CStorPool.
                return self.selection.swaps.push(Swap { pool: pool.name_any(), old: old.to_owned(), new });
            }
        }
        if edit.added.is_empty() {
            return;
        }
        // A pool that starts with a missing leg would use an added device to replace it.
        let healthy = pool.status.as_ref().is_some_and(|status| status.phase == "Healthy");
        let settled = healthy && edit.replaced.is_empty() && mirrors::leaving(&pool.spec).next().is_none();
        if mirrors::legs_per_mirror(&pool.spec) > 1 && !settled {
            self.selection.missing.push(format!("pool {} expands once its mirrors are healthy", pool.name_any()));
        } else if let Some(devices) = self.take(wanted, &edit.added) {
            self.selection.growths.push(Growth { pool: pool.name_any(), devices });
        }
    }

    /// Takes all of the named devices or none, because a device cannot be removed from a pool.
    fn take(&mut self, wanted: &PoolLayout, names: &[&str]) -> Option<Vec<PickedDevice>> {
        if !(self.usable)(&wanted.host) {
            self.selection.missing.push(format!("node {} is not ready or is cordoned", wanted.host));
            return None;
        }
        let mut picked = Vec::new();
        for &name in names {
            match self.device(name).map(|device| (self.obstacle(wanted, device), path_of(device))) {
                Some((None, path)) => picked.push(PickedDevice { name: name.to_owned(), path }),
                Some((Some(reason), _)) => self.selection.missing.push(format!("{name}: {reason}")),
                None => self.selection.missing.push(format!("there is no BlockDevice {name:?}")),
            }
        }
        (picked.len() == names.len()).then_some(picked)
    }

    fn obstacle(&self, wanted: &PoolLayout, device: &BlockDevice) -> Option<String> {
        let (name, host, sparse) = (device.name_any(), host_of(device), is_sparse(device));
        if host != wanted.host {
            return Some(format!("it is on node {host}, not {}", wanted.host));
        }
        if let Some(owner) = self.pools.iter().find(|pool| device_names(pool).any(|used| used == name)) {
            return Some(format!("it belongs to pool {}", owner.name_any()));
        }
        if let Some(owner) = self.pools.iter().find(|pool| moved::holds(device, pool) && !device.is_adopted()) {
            let (pool, names) = (owner.name_any(), device_names(owner).collect::<Vec<_>>().join(", "));
            let mut reason = format!("it holds pool {pool}, whose devices must stay listed as {names}");
            if owner.spec.host_name != host {
                reason += &format!(". If they have moved to this node, run `{}`", moved::command(&pool, &host));
            }
            return Some(reason);
        }
        if wanted.devices().filter_map(|name| self.device(name)).any(|other| is_sparse(other) != sparse) {
            return Some(String::from("sparse files and disks cannot be in one pool"));
        }
        ineligibility(device, sparse, true)
    }

    fn device(&self, name: &str) -> Option<&BlockDevice> {
        self.devices.iter().find(|device| device.metadata.name.as_deref() == Some(name))
    }
}
