//! Compares the table of volumes with the pools' contents and plans the corrections. No I/O.
//!
//! The pools are authoritative. The table (the registry's contents) adds only what a pool does not
//! record: that a volume was being created, or was deleted while a pool was down.
//!
//! ```text
//! table     on the pools                              result
//! Deleting  some replicas                             delete them
//! Deleting  none, and all members' pools responded    remove the record
//! Creating  some or no replicas, all pools responded  create the missing replicas, form the group
//! Ready     none, and all members' pools responded    keep the record: a pool may have been restored
//! Ready     some                                      take the size and members from the pools
//! (none)    replicas, group formed                    adopt the volume
//! (none)    replicas, group not formed                adopt it as Creating and complete it
//! (any)     a minority of a deleted volume            give its name back to the volume that succeeded it
//! ```
//! Invariants: a replica is never recreated in a group that was formed, since it would come back
//! with an empty log under an id that has voted. A replica is deleted only for a tombstone. Nothing
//! is concluded from a pool that has not responded.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::{PoolId, VolumeId};
use ballast_planner::internal::lineage::Roster;

use super::model::{Member, Origin, Phase, Position, RepairState, Table, Volume, roster};
use crate::names::VolumeName;

/// The replicas that one pool has just reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PoolScan {
    pub(crate) pool: PoolId,
    pub(crate) replicas: Vec<FoundReplica>,
}

/// A replica in a pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FoundReplica {
    pub(crate) volume: VolumeId,
    /// The volume's name.
    pub(crate) name: String,
    /// The volume's size in blocks.
    pub(crate) blocks: u64,
    /// The volume's members.
    pub(crate) members: Vec<Member>,
    /// Those of them that vote.
    pub(crate) voters: Roster,
    /// Whether the replica has taken part in its Raft group.
    pub(crate) formed: bool,
    /// The snapshot that it was cloned from, while the pool retains blocks of that snapshot.
    pub(crate) origin: Option<Origin>,
    /// How recent `members` is.
    pub(crate) position: Position,
}

/// A change to make in the pools.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Create the replicas in `missing`, form the group and mark the volume ready.
    Complete {
        volume: VolumeId,
        /// Pools that do not have their replica yet.
        missing: Vec<PoolId>,
    },
    /// Delete the replica of a deleted volume.
    Delete { volume: VolumeId, pool: PoolId },
}

/// The corrections to the table and the pools.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    /// Volumes that are new or changed.
    pub(crate) changed: Vec<Volume>,
    /// Volumes whose records are to be removed.
    pub(crate) removed: Vec<VolumeId>,
    pub(crate) actions: Vec<Action>,
    /// Warnings for the user.
    pub(crate) notes: Vec<String>,
}

/// Compares the table with the pools' contents.
pub(crate) fn reconcile(table: &Table, scans: &[PoolScan]) -> Plan {
    let responded: BTreeSet<PoolId> = scans.iter().map(|scan| scan.pool).collect();
    let mut found: BTreeMap<VolumeId, Vec<(PoolId, &FoundReplica)>> = BTreeMap::new();
    for scan in scans {
        for replica in &scan.replicas {
            found.entry(replica.volume).or_default().push((scan.pool, replica));
        }
    }
    let mut plan = Plan::default();
    for volume in table.volumes.values() {
        plan_known_volume(volume, found.get(&volume.id).map_or(&[], Vec::as_slice), &responded, &mut plan);
    }
    let mut names: BTreeSet<VolumeName> = table.live().map(|volume| volume.name.clone()).collect();
    for (id, replicas) in found.iter().filter(|(id, _)| !table.volumes.contains_key(id)) {
        adopt_volume(*id, replicas, &responded, &mut names, &mut plan);
    }
    return_names(table, &found, &responded, &mut names, &mut plan);
    plan
}

/// After a lost registry, a replica that missed its volume's deletion can be adopted first, and so take the name of
/// the volume that succeeded it. That shows once a majority of its members has responded without a replica. A name
/// that the registry has recorded stays, because restored pools lack replicas too.
fn return_names(
    table: &Table,
    found: &BTreeMap<VolumeId, Vec<(PoolId, &FoundReplica)>>,
    responded: &BTreeSet<PoolId>,
    names: &mut BTreeSet<VolumeName>,
    plan: &mut Plan,
) {
    let is_remnant = |volume: &Volume| {
        let has_replica = |pool| found.get(&volume.id).into_iter().flatten().any(|(holder, _)| *holder == pool);
        let lacking = volume.members.iter().filter(|it| responded.contains(&it.pool) && !has_replica(it.pool));
        lacking.count() >= volume.quorum()
    };
    let planned = table.live().chain(&plan.changed).filter(|volume| !plan.removed.contains(&volume.id));
    let mut volumes: BTreeMap<VolumeId, Volume> = planned.map(|volume| (volume.id, volume.clone())).collect();
    for (id, replicas) in found {
        let Some((own, volume)) = newest(replicas).zip(volumes.get(id).cloned()) else { continue };
        if volume.name.as_str() == own.name || is_remnant(&volume) {
            continue;
        }
        let holder = volumes.values().find(|other| other.name.as_str() == own.name && other.phase == Phase::Ready);
        let is_adopted = |id| table.adopted.contains(id) || !table.volumes.contains_key(id);
        let Some(holder) = holder.filter(|it| is_adopted(&it.id) && is_remnant(it)).cloned() else { continue };
        let substitute = free_name(&own.name, holder.id, names);
        plan.notes.push(format!("volume {} was deleted; listing what is left of it as {substitute}", holder.id));
        names.insert(substitute.clone());
        // The holder comes first, so that no two records have one name.
        for renamed in [Volume { name: substitute, ..holder.clone() }, Volume { name: holder.name, ..volume }] {
            volumes.insert(renamed.id, renamed.clone());
            plan.changed.push(renamed);
        }
    }
}

fn plan_known_volume(
    volume: &Volume,
    replicas: &[(PoolId, &FoundReplica)],
    responded: &BTreeSet<PoolId>,
    plan: &mut Plan,
) {
    let all_responded = volume.members.iter().all(|member| responded.contains(&member.pool));
    match volume.phase {
        Phase::Deleting if replicas.is_empty() && all_responded => plan.removed.push(volume.id),
        Phase::Deleting => {
            plan.actions.extend(replicas.iter().map(|(pool, _)| Action::Delete { volume: volume.id, pool: *pool }));
        }
        Phase::Creating => plan_creation(volume, replicas, all_responded, plan),
        Phase::Ready => {
            let Some(newest) = newest(replicas).filter(|newest| !volume.roster().supersedes(&newest.voters)) else {
                return;
            };
            let mut corrected = volume.clone();
            corrected.adopt_members(&newest.members, newest.position);
            if newest.position >= corrected.repair.members_at {
                corrected.blocks = blocks(replicas).unwrap_or(volume.blocks);
            }
            if corrected != *volume {
                plan.changed.push(corrected);
            }
        }
    }
}

fn plan_creation(volume: &Volume, replicas: &[(PoolId, &FoundReplica)], all_responded: bool, plan: &mut Plan) {
    if replicas.iter().any(|(_, replica)| replica.formed) {
        // The group was formed, but the registry was not updated.
        let blocks = blocks(replicas).unwrap_or(volume.blocks);
        plan.changed.push(Volume { phase: Phase::Ready, blocks, ..volume.clone() });
    } else if all_responded {
        let has = |pool: PoolId| replicas.iter().any(|(p, _)| *p == pool);
        let missing = volume.members.iter().map(|member| member.pool).filter(|pool| !has(*pool)).collect();
        plan.actions.push(Action::Complete { volume: volume.id, missing });
    }
}

/// The replica with the most recent list of members. A replica that failed to start has no list.
fn newest<'a>(replicas: &[(PoolId, &'a FoundReplica)]) -> Option<&'a FoundReplica> {
    let all = || replicas.iter().map(|(_, replica)| *replica).filter(|replica| !replica.members.is_empty());
    let is_superseded =
        |replica: &FoundReplica| all().any(|other| roster(&other.members, other.position).supersedes(&replica.voters));
    all().filter(|replica| !is_superseded(replica)).max_by_key(|replica| replica.position)
}

/// The capacity of a volume. Replicas that lag may not have applied its growth yet.
fn blocks(replicas: &[(PoolId, &FoundReplica)]) -> Option<u64> {
    // Replicas that a salvage has excluded may have grown without the survivor.
    replicas.iter().map(|(_, replica)| (replica.position.generation, replica.blocks)).max().map(|(_, blocks)| blocks)
}

/// Adopts a volume that is in the pools but not in the table.
fn adopt_volume(
    id: VolumeId,
    replicas: &[(PoolId, &FoundReplica)],
    responded: &BTreeSet<PoolId>,
    names: &mut BTreeSet<VolumeName>,
    plan: &mut Plan,
) {
    let Some(first) = newest(replicas) else { return };
    let name = free_name(&first.name, id, names);
    if name.as_str() != first.name {
        plan.notes.push(format!("the name '{}' of volume {id} is invalid or taken; listing it as {name}", first.name));
    }
    names.insert(name.clone());
    let blocks = blocks(replicas).unwrap_or(first.blocks);
    let repair = RepairState { members_at: first.position, ..RepairState::default() };
    let volume = Volume {
        id,
        name,
        blocks,
        members: first.members.clone(),
        phase: Phase::Creating,
        origin: first.origin,
        repair,
    };
    if replicas.iter().any(|(_, replica)| replica.formed) {
        plan.changed.push(Volume { phase: Phase::Ready, ..volume });
    } else {
        plan.changed.push(volume.clone());
        let all_responded = volume.members.iter().all(|member| responded.contains(&member.pool));
        plan_creation(&volume, replicas, all_responded, plan);
    }
}

/// Returns `wanted`, or a name derived from the id if `wanted` is taken or invalid.
fn free_name(wanted: &str, id: VolumeId, names: &BTreeSet<VolumeName>) -> VolumeName {
    let id = id.to_string();
    // A UUID and its first group are RFC 1123 labels, so one of the three candidates parses. The
    // UUID itself is never taken.
    let short = id.split('-').next().unwrap_or_default();
    let with_id = format!("{}-{short}", wanted.get(..wanted.len().min(50)).unwrap_or("volume"));
    for candidate in [wanted, &with_id] {
        if let Ok(name) = candidate.parse::<VolumeName>()
            && !names.contains(&name)
        {
            return name;
        }
    }
    VolumeName::from_id(&id)
}

#[cfg(test)]
mod tests;
