//! What users do during the faults. A new feature joins the campaign by adding an operation here.

use anyhow::{Context as _, Result, ensure};
use ballast_api::Frontend;
use ballast_test_support::Rng;

use super::rig::{Contents, Rig};
use super::{standby, undo};

/// It starts with the load running, and may leave it paused.
type Operation = fn(&mut Rig, &mut Rng) -> Result<()>;

/// Those that delete a replica are listed twice.
pub(crate) const OPERATIONS: [(&str, Operation); 22] = [
    ("scale", scale),
    ("scale", scale),
    ("drain", drain),
    ("drain and remove a pool", remove_pool),
    ("repair", |rig, random| rig.complete("volume repair v", random)),
    ("verify", |rig, random| rig.complete("volume verify v", random)),
    ("scrub", |rig, random| rig.attempt("pool scrub start", random).map(drop)),
    ("grow", grow),
    ("snapshot", snapshot),
    ("group snapshot", group_snapshot),
    ("delete a snapshot", delete_snapshot),
    ("clone", clone),
    ("rollback", rollback),
    ("revert", revert),
    ("snapshot of a second", undo::snapshot_of_a_second),
    ("undo with wrong clocks", undo::wrong_clocks),
    ("undo after a killed revert", undo::killed_revert),
    ("undo in a full pool", undo::full_pool),
    ("backup", backup),
    ("promote a standby", standby::promote),
    ("export", export),
    (CHANGE_PROTOCOL, change_protocol),
];
pub(crate) const CHANGE_PROTOCOL: &str = "change the protocol";
const MAX_SNAPSHOTS: usize = 3;

fn scale(rig: &mut Rig, random: &mut Rng) -> Result<()> {
    let other = 1 + (rig.holders()?.len() + random.index(2)) % 3;
    rig.complete(&format!("volume scale v --replicas {other}"), random)
}

fn drain(rig: &mut Rig, random: &mut Rng) -> Result<()> {
    let pool = *random.pick(&rig.holders()?);
    rig.complete(&format!("pool drain pool-{pool}"), random)?;
    rig.run(&format!("pool drain pool-{pool} --cancel")).map(drop)
}

/// The pool's disks are wiped afterwards, so a block that only they held fails the round.
fn remove_pool(rig: &mut Rig, random: &mut Rng) -> Result<()> {
    let pool = *random.pick(&rig.holders()?);
    let name = format!("pool-{pool}");
    let line = format!("pool remove {name} --yes");
    if !rig.attempt(&line, random)? && is_listed(rig, "pool list", &name)? {
        rig.run(&line)?;
    }
    ensure!(!is_listed(rig, "pool list", &name)?, "{name} is still listed");
    rig.check_volume()?;
    rig.replace_pool(pool)
}

fn grow(rig: &mut Rig, random: &mut Rng) -> Result<()> {
    let bytes = rig.cluster.status()?.volume("v").context("the volume is gone")?.size_bytes;
    rig.complete(&format!("volume grow v {}", bytes + (1 << 20)), random)
}

fn change_protocol(rig: &mut Rig, random: &mut Rng) -> Result<()> {
    let now = rig.record()?;
    rig.log_out()?;
    let other = if rig.protocol == Frontend::Nvme { Frontend::Iscsi } else { Frontend::Nvme };
    rig.complete(&format!("volume set v --protocol {other}"), random)?;
    rig.protocol = other;
    rig.log_in(&now)?;
    rig.check_volume()?;
    rig.hand_over()
}

/// Creates something called `name` during faults. A command that has failed may still have taken effect.
pub(crate) fn create(rig: &mut Rig, (line, list): (&str, &str), name: &str, random: &mut Rng) -> Result<()> {
    if !rig.attempt(line, random)? && !is_listed(rig, list, name)? {
        rig.run(line)?;
    }
    Ok(())
}

fn is_listed(rig: &mut Rig, list: &str, name: &str) -> Result<bool> {
    rig.holders()?;
    Ok(rig.run(&format!("{list} -o json"))?.contains(&format!("\"{name}\"")))
}

pub(crate) fn keep(rig: &mut Rig, snapshot: Contents) -> Result<()> {
    rig.snapshots.push(snapshot);
    if rig.snapshots.len() > MAX_SNAPSHOTS {
        let oldest = rig.snapshots.remove(0);
        rig.check_snapshot(&oldest)?;
        rig.run(&format!("volume snapshot delete v {}", oldest.0))?;
    }
    Ok(())
}

fn snapshot(rig: &mut Rig, random: &mut Rng) -> Result<()> {
    let now = rig.record()?;
    create(rig, (&format!("volume snapshot create v {}", now.0), "volume snapshot list v"), &now.0, random)?;
    keep(rig, now)
}

fn group_snapshot(rig: &mut Rig, random: &mut Rng) -> Result<()> {
    let mut now = rig.record()?;
    if !rig.attempt(&format!("volume snapshot group {} v", now.0), random)? {
        // A failed attempt may have left a snapshot with that name.
        now = rig.record()?;
        rig.run(&format!("volume snapshot group {} v", now.0))?;
    }
    keep(rig, now)
}

fn delete_snapshot(rig: &mut Rig, random: &mut Rng) -> Result<()> {
    let Contents(name) = some_snapshot(rig, random)?;
    rig.snapshots.retain(|snapshot| snapshot.0 != name);
    let line = format!("volume snapshot delete v {name}");
    if !rig.attempt(&line, random)? && is_listed(rig, "volume snapshot list v", &name)? {
        rig.run(&line)?;
    }
    Ok(())
}

/// Takes a snapshot without faults, and returns that one or an older one.
pub(crate) fn some_snapshot(rig: &mut Rig, random: &mut Rng) -> Result<Contents> {
    let now = rig.record()?;
    rig.run(&format!("volume snapshot create v {}", now.0))?;
    keep(rig, now)?;
    rig.write_more()?;
    Ok(random.pick(&rig.snapshots).clone())
}

fn clone(rig: &mut Rig, random: &mut Rng) -> Result<()> {
    let snapshot = some_snapshot(rig, random)?;
    create(rig, (&format!("volume clone v {0} {0}", snapshot.0), "volume list"), &snapshot.0, random)?;
    rig.check_copy(&snapshot)
}

fn rollback(rig: &mut Rig, random: &mut Rng) -> Result<()> {
    let snapshot = some_snapshot(rig, random)?;
    rig.log_out()?;
    rig.complete(&format!("volume snapshot rollback v {} --delete-newer", snapshot.0), random)?;
    while rig.snapshots.pop_if(|newest| newest.0 != snapshot.0).is_some() {}
    rig.log_in(&snapshot)
}

fn revert(rig: &mut Rig, random: &mut Rng) -> Result<()> {
    let snapshot = some_snapshot(rig, random)?;
    rig.log_out()?;
    rig.complete(&format!("volume revert v --snapshot {} --no-keep", snapshot.0), random)?;
    rig.log_in(&snapshot)
}

/// The image is checked by importing it. A failed export must leave no file, or the second one is refused.
fn export(rig: &mut Rig, random: &mut Rng) -> Result<()> {
    let (contents, option) = if random.below(2) == 0 {
        (rig.record()?, String::new())
    } else {
        let snapshot = some_snapshot(rig, random)?;
        (snapshot.clone(), format!(" --snapshot {}", snapshot.0))
    };
    let image = rig.cluster.scratch().join("export.img");
    rig.complete(&format!("volume export v {}{option}", image.display()), random)?;
    rig.holders()?;
    rig.run(&format!("volume import {} {} --raw --protocol {}", contents.0, image.display(), rig.protocol))?;
    std::fs::remove_file(image)?;
    rig.check_copy(&contents)
}

fn backup(rig: &mut Rig, random: &mut Rng) -> Result<()> {
    let now = rig.record()?;
    let mut name = now.0.clone();
    if !rig.attempt(&format!("backup create v --name {name}"), random)? {
        name.push_str("-again");
        rig.run(&format!("backup create v --name {name}"))?;
    }
    rig.write_more()?;
    rig.complete(&format!("backup restore {name} {} --protocol {}", now.0, rig.protocol), random)?;
    rig.check_copy(&now)
}
