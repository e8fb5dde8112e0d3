//! The series of a pool process: the pool, its devices, its scrub and its replicas.

use ballast_api::control::{
    DeviceStatus, MemberStatus, PoolReport, PoolStatus, RecordingGap, ReplicaStatus, RewindPause, ScrubStatus,
    Verification,
};
use ballast_api::health::{Redundancy, ReplicaHealth};
use ballast_api::{BLOCK_SIZE, Cause, PoolId, ReplicaId, ReplicaRole, VolumeId};

use crate::Samples;

const GIB: f64 = (1u64 << 30) as f64;

/// Adds the series of a pool's status.
pub fn collect(samples: &mut Samples, status: &PoolStatus, scrub: &ScrubStatus) {
    space(samples, status);
    speed(samples, status);
    scrubbing(samples, &status.name, scrub);
    for device in &status.devices {
        device_health(samples, &status.name, device);
    }
    for replica in &status.replicas {
        own_replica(samples, &status.name, replica);
        if replica.is_leader() {
            group(samples, &status.name, replica);
        }
    }
}

/// Adds the series of [`collect`], and those of the clock and the rewind windows.
pub fn collect_report(samples: &mut Samples, report: &PoolReport, scrub: &ScrubStatus) {
    let Some(status) = &report.status else { return };
    collect(samples, status, scrub);
    let offset = report.clock_offset_ms.map(|millis| millis as f64 / 1e3);
    let help = "How far its clock is ahead of its peers'.";
    samples.with(&[("pool", &status.name)]).set("ballast_pool_clock_offset_seconds", help, offset);
    for leader in status.replicas.iter().filter(|replica| replica.is_leader()) {
        rewind(samples, &status.name, leader, report);
    }
}

fn rewind(samples: &mut Samples, pool: &str, leader: &ReplicaStatus, report: &PoolReport) {
    let history = report.histories.iter().find(|history| history.volume == leader.volume);
    let Some((window, history)) = leader.rewind.as_ref().zip(history) else { return };
    let available: u64 = window.available.iter().map(|range| range.last_s.saturating_sub(range.first_s) + 1).sum();
    let oldest = window.available.first().map(|range| range.first_s);
    let is_paused = window.paused() != RewindPause::None || history.gap() != RecordingGap::None;
    samples
        .with(&[("pool", pool), ("volume", &leader.name)])
        .set("ballast_rewind_window_seconds", "The length that is set.", u64::from(window.window_s))
        .set("ballast_rewind_available_seconds", "Seconds that can be restored.", available)
        .set("ballast_rewind_oldest_timestamp_seconds", "The oldest of them.", oldest)
        .set("ballast_rewind_used_bytes", "Space that only history holds in each pool.", window.used_bytes)
        .set("ballast_rewind_paused", "1 if no history is being recorded.", is_paused)
        .set("ballast_rewind_shortened", "1 if seconds of the window were deleted early.", history.shortened)
        .set("ballast_rewind_wipe_timestamp_seconds", "The second that is kept before a wipe.", history.before_wipe_s)
        .set("ballast_rewind_frozen", "1 if the history is frozen.", history.frozen);
}

/// Figures of the storage engine that a pool's status does not have.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Engine {
    /// The share of the free space that is in partly used chunks.
    pub free_fragmentation: f64,
    /// Bytes that were read sequentially.
    pub scanned_bytes: u64,
    /// The extents that those reads consisted of.
    pub scanned_extents: u64,
    /// Bytes that wait to be defragmented.
    pub defrag_backlog_bytes: u64,
    /// Bytes that defragmentation has moved.
    pub defrag_moved_bytes: u64,
    /// How often the pool-wide lock was taken.
    pub lock_acquisitions: u64,
}

/// Adds the series of a pool's storage engine.
pub fn collect_engine(samples: &mut Samples, pool: &str, engine: Engine) {
    samples
        .with(&[("pool", pool)])
        .set("ballast_pool_fragmentation_ratio", "Share of free space in small gaps.", engine.free_fragmentation)
        .set("ballast_pool_scanned_bytes_total", "Bytes read sequentially.", engine.scanned_bytes)
        .set("ballast_pool_scanned_extents_total", "Extents of those reads.", engine.scanned_extents)
        .set("ballast_pool_defrag_backlog_bytes", "Data that waits to be defragmented.", engine.defrag_backlog_bytes)
        .set("ballast_pool_defrag_moved_bytes_total", "Bytes that defragmentation moved.", engine.defrag_moved_bytes)
        .set("ballast_pool_lock_acquisitions_total", "Times the pool-wide lock was taken.", engine.lock_acquisitions);
}

fn pool_id(bytes: &[u8]) -> String {
    PoolId::from_slice(bytes).map(|id| id.to_string()).unwrap_or_default()
}

fn space(samples: &mut Samples, pool: &PoolStatus) {
    let percent = (pool.capacity_bytes > 0).then(|| 100.0 * pool.allocated_bytes as f64 / pool.capacity_bytes as f64);
    let causes = Cause::of_pool(pool);
    let degraded = causes.contains(&Cause::DeviceUnhealthy);
    samples
        .with(&[("pool", &pool.name)])
        .set("ballast_pool_capacity_bytes", "Space for data.", pool.capacity_bytes)
        .set("ballast_pool_allocated_bytes", "Space in use.", pool.allocated_bytes)
        .set("ballast_pool_free_bytes", "Free space.", pool.free_bytes)
        .set("ballast_pool_journal_bytes", "Size of the journal.", pool.journal_bytes)
        .set("ballast_pool_journal_used_bytes", "Journal space in use.", pool.journal_used_bytes)
        .set("ballast_pool_full", "1 if new writes are refused.", causes.contains(&Cause::PoolFull))
        .set("ballast_pool_nearly_full", "1 if new writes will soon be refused.", causes.contains(&Cause::Filling))
        .set("ballast_pool_written_bytes_total", "Bytes written to the devices.", pool.device_bytes_written)
        .set("ballast_pool_payload_bytes_total", "Bytes of volume data written.", pool.payload_bytes_written)
        .set("ballast_pool_flushes_total", "Device flushes.", pool.device_flushes)
        .set("ballast_pool_repaired_blocks_total", "Blocks repaired from other replicas.", pool.mended_blocks)
        .set("openebs_pool_size", "Space for data in bytes.", pool.capacity_bytes)
        .set("openebs_used_pool_capacity", "Space in use in bytes.", pool.allocated_bytes)
        .set("openebs_free_pool_capacity", "Free space in bytes.", pool.free_bytes)
        .set("openebs_used_pool_capacity_percent", "Share of the space that is in use.", percent)
        .set("openebs_pool_status", "1 Online, 2 Degraded.", if degraded { 2 } else { 1 })
        .and(&[("pool_id", &pool_id(&pool.pool)), ("layout", &pool.layout)])
        .set("ballast_pool_info", "Always 1.", 1);
}

fn speed(samples: &mut Samples, pool: &PoolStatus) {
    let causes = Cause::of_pool(pool);
    let is_slow = causes.iter().any(|cause| cause.is_slowness());
    let seconds = |micros: Option<u64>| micros.map(|micros| micros as f64 / 1e6);
    samples
        .with(&[("pool", &pool.name)])
        .set("ballast_pool_slow", "1 if its disks are much slower than its peers'.", is_slow)
        .set("ballast_pool_write_seconds", "Typical time of a journal write.", seconds(pool.write_latency_us))
        .set("ballast_pool_read_seconds", "Typical time of a read.", seconds(pool.read_latency_us))
        .set("ballast_pool_duplicate", "1 if another running pool has its id.", causes.contains(&Cause::DuplicatePool));
    for peer in &pool.slow_links {
        let labels = [("pool", pool.name.as_str()), ("peer_pool_id", &pool_id(peer))];
        samples.with(&labels).set("ballast_link_slow", "1 while the link is slow or drops large packets.", 1);
    }
}

fn scrubbing(samples: &mut Samples, pool: &str, scrub: &ScrubStatus) {
    let last = scrub.last.as_ref();
    let states = ["idle", "running", "paused"];
    samples
        .with(&[("pool", pool)])
        .one_of("ballast_scrub_state", "1 for the current state.", ("state", &states), &scrub.state)
        .set("ballast_scrub_done_bytes", "Progress of the current scrub.", scrub.done_bytes)
        .set("ballast_scrub_size_bytes", "What the current scrub has to read.", scrub.total_bytes)
        .set("ballast_scrub_last_timestamp_seconds", "When the last scrub finished.", last.map(|last| last.finished_s))
        .set("ballast_scrub_last_corrupt_blocks", "Corrupt blocks that it found.", last.map(|last| last.damaged))
        .set("ballast_scrub_last_unrepaired_blocks", "Those it could not repair.", last.map(|last| last.unrepaired));
}

fn device_health(samples: &mut Samples, pool: &str, device: &DeviceStatus) {
    let labels = [("pool", pool), ("device", &device.path)];
    samples
        .with(&labels)
        .set("ballast_device_healthy", "1 if the device and all its mirror legs are healthy.", device.healthy)
        .set("ballast_device_size_bytes", "Capacity.", device.bytes)
        .set("ballast_device_bad_blocks_total", "Reads of corrupt or unreadable blocks.", device.bad_blocks);
    for leg in &device.sides {
        samples
            .with(&labels)
            .and(&[("leg", &leg.path)])
            .set("ballast_mirror_leg_healthy", "1 if the leg is online and resilvered.", leg.detail.is_empty())
            .set("ballast_mirror_leg_errors_total", "Corrupt or unreadable ranges.", leg.damaged)
            .set("ballast_mirror_leg_repairs_total", "Ranges repaired from another leg.", leg.repaired);
    }
}

fn own_replica(samples: &mut Samples, pool: &str, replica: &ReplicaStatus) {
    // A replica that could not start knows neither its name nor its usage.
    let started = !replica.name.is_empty();
    let id = VolumeId::from_slice(&replica.volume).map(|id| id.to_string()).unwrap_or_default();
    let series = samples
        .with(&[("pool", pool), ("volume", if started { &replica.name } else { &id })])
        .set("ballast_replica_failed", "1 if the replica has failed.", replica.role() == ReplicaRole::Failed)
        .set(
            "ballast_replica_forked",
            "1 if it may hold writes that its volume lacks.",
            replica.role() == ReplicaRole::Forked,
        )
        .set("ballast_replica_recovering", "1 if it may have lost acknowledged writes.", replica.recovering)
        .set("ballast_replica_lost_blocks", "Blocks that cannot be read or repaired.", replica.damaged_blocks)
        .set("ballast_replica_leader", "1 if the replica leads its volume.", replica.is_leader());
    if started && !ReplicaId(replica.replica).is_witness() {
        series.set("ballast_replica_allocated_bytes", "Space that the replica takes.", replica.allocated_bytes).set(
            "ballast_replica_snapshot_bytes",
            "Space that only snapshots hold.",
            replica.snapshot_bytes,
        );
    }
}

/// What only the leader knows.
fn group(samples: &mut Samples, pool: &str, leader: &ReplicaStatus) {
    let labels = [("pool", pool), ("volume", &leader.name)];
    let health = |member: &MemberStatus| ReplicaHealth::of(member, leader.replica, leader.last_index);
    let voters = leader.members.iter().filter(|member| member.voter);
    let current = voters.clone().filter(|member| health(member) == ReplicaHealth::Current).count();
    let redundancy = Redundancy { wanted: 0, voters: voters.count(), current };
    let verified = leader.verification.as_ref();
    let differing =
        |last: &Verification| leader.members.iter().filter(|member| last.differing.contains(&member.replica)).count();
    samples
        .with(&labels)
        .set("ballast_volume_voters", "Voting members, including a witness.", redundancy.voters)
        .set("ballast_volume_current_voters", "Voting members that are current.", current)
        .set("ballast_volume_tolerated_losses", "Members that can fail.", redundancy.tolerated_losses())
        .set("ballast_volume_used_bytes", "Data in the volume, without snapshots.", leader.mapped_bytes)
        .set(
            "ballast_volume_verified_timestamp_seconds",
            "When the replicas were last compared.",
            verified.map(|last| last.finished_s),
        )
        .set("ballast_volume_differing_replicas", "Members whose maps differed then.", verified.map(differing))
        .set(
            "ballast_volume_snapshots",
            "Number of snapshots.",
            leader.snapshots.iter().filter(|snapshot| !ballast_api::standby::is_internal(&snapshot.name)).count(),
        )
        .set("openebs_actual_used", "Data in the volume in GiB.", leader.mapped_bytes as f64 / GIB);
    for member in &leader.members {
        let (lag, rebuild) = (member.lag, member.snapshot);
        let entries = member.matched_index.map(|matched| leader.last_index.saturating_sub(matched));
        let bytes = |blocks: u64| blocks.saturating_mul(BLOCK_SIZE as u64);
        let eta = lag.and_then(|lag| lag.eta_seconds);
        samples
            .with(&labels)
            .and(&[("replica", &member.replica.to_string()), ("replica_pool_id", &pool_id(&member.pool))])
            .one_of("ballast_replica_state", "1 for the current state.", ("state", &STATES), state(&health(member)))
            .set("ballast_replica_lag_entries", "Log entries that the replica lacks.", entries)
            .set("ballast_replica_lag_bytes", "Acknowledged data that it lacks.", lag.map(|lag| lag.bytes))
            .set("ballast_replica_lag_seconds", "Age of its oldest missing write.", lag.map(|l| l.millis as f64 / 1e3))
            .set("ballast_rebuild_sent_bytes", "Progress of a rebuild.", rebuild.map(|r| bytes(r.blocks_sent)))
            .set("ballast_rebuild_size_bytes", "What a rebuild has to send.", rebuild.map(|r| bytes(r.blocks_total)))
            .set("ballast_rebuild_remaining_seconds", "Estimated time until it ends.", eta);
    }
}

const STATES: [&str; 6] = ["current", "unreachable", "catching_up", "rebuilding", "stalled", "unknown"];

fn state(health: &ReplicaHealth) -> &'static str {
    match health {
        ReplicaHealth::Current => "current",
        ReplicaHealth::Unreachable => "unreachable",
        ReplicaHealth::CatchingUp { .. } => "catching_up",
        ReplicaHealth::Rebuilding { .. } => "rebuilding",
        ReplicaHealth::Stalled(_) => "stalled",
        _ => "unknown",
    }
}
