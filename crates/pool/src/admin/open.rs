//! Opens a pool: locks the devices, checks the labels, loads the checkpoint and replays the journal.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::load::load;
use super::replay::Replay;
use super::reserve::reserve_preallocated;
use super::resize::enlarge;
use crate::device::labels::{Members, is_leg, lock, members_with_lost_legs, reconcile};
use crate::device::{Device, DeviceSet, PoolDevice, SuperblockStore};
use crate::engine::{Engine, checkpoint, holes};
use crate::error::{PoolError, Result};
use crate::format::label::Layout;
use crate::format::superblock::Owner;
use crate::journal::{BatchReader, Journal, Position};
use crate::meta::{OldStore, Pages, TreeStore};
use crate::state::DamagedTails;
use crate::types::OpenOptions;

/// This process, for the superblock.
fn owner() -> Owner {
    let read = |path: &str| std::fs::read_to_string(path).map(|text| text.trim().to_owned()).unwrap_or_default();
    Owner {
        pid: std::process::id(),
        boot: read("/proc/sys/kernel/random/boot_id"),
        host: read("/proc/sys/kernel/hostname"),
    }
}

/// How long to wait for the previous owner's last operation on a mirror leg.
const LAST_OPERATION: Duration = Duration::from_secs(3);

pub(crate) fn open(devices: Vec<Arc<dyn Device>>, options: OpenOptions, tails: DamagedTails) -> Result<Engine> {
    let devices: Vec<Arc<PoolDevice>> = devices.into_iter().map(|device| Arc::new(PoolDevice::new(device))).collect();
    // A leg whose last operation hung may still be locked. It is usually released soon.
    let deadline = Instant::now() + if options.manual { Duration::ZERO } else { LAST_OPERATION };
    let (mut own, mut locked) = (Vec::new(), None);
    for device in devices {
        let mut result = lock(&device);
        while matches!(result, Err(PoolError::Locked { .. })) && Instant::now() < deadline && is_leg(&device) {
            std::thread::sleep(Duration::from_millis(20));
            result = lock(&device);
        }
        match result {
            Ok(()) => own.push(device),
            Err(e @ PoolError::Locked { .. }) if !options.lost_sides && is_leg(&device) => locked = Some(e),
            Err(e) => {
                own.iter().for_each(|device| drop(device.raw().unlock()));
                return Err(e);
            }
        }
    }
    let result = open_locked(own.clone(), options, tails);
    if result.is_err() {
        own.iter().for_each(|device| drop(device.raw().unlock()));
    }
    match (result, locked) {
        (Err(_), Some(locked)) => Err(locked),
        (result, _) => result,
    }
}

fn open_locked(devices: Vec<Arc<PoolDevice>>, options: OpenOptions, tails: DamagedTails) -> Result<Engine> {
    let mut members = members_with_lost_legs(devices, options.lost_sides)?;
    check_openings(&members)?;
    enlarge(&mut members);
    let layouts: Vec<Layout> = members.labels.iter().map(|label| label.layout).collect();
    let pages = Pages::of(&members.devices, &layouts);
    let old_store = OldStore::find(&members.devices[0], &members.supers[0], &pages)?;
    reconcile(&mut members)?;
    let incarnation = members.supers.iter().map(|sb| sb.incarnation).max().unwrap_or(0) + 1;
    let clean = members.supers.iter().all(|sb| sb.clean);
    let supers: Vec<Arc<SuperblockStore>> = members
        .devices
        .iter()
        .zip(members.supers)
        .map(|(device, sb)| Arc::new(SuperblockStore::new(Arc::clone(device), sb)))
        .collect();
    let this_process = owner();
    for store in &supers {
        store.update(|sb| {
            sb.incarnation = incarnation;
            sb.clean = false;
            sb.owner = this_process.clone();
        })?;
    }
    supers.iter().try_for_each(|store| store.rewrite())?;
    old_store.map_or(Ok(()), |old| old.convert(&supers[0], &pages))?;
    let meta = TreeStore::open(&members.devices[0], members.labels[0].pool, pages)?;
    OldStore::forget(&supers)?;
    let devices = DeviceSet::new(layouts.clone(), supers);
    let (label, name) = (&members.labels[0], options.name.clone());
    let mut state = load(&meta, &devices, &options, label.pool_hash())?;

    let mut journal = state.journal().clone();
    let (reader, checkpointed) = (BatchReader { devices: &members.devices, layouts: &layouts }, journal.clone());
    let list_written = || reader.written_blocks(checkpointed.clone());
    let mut replay = Replay::new(&mut state, &meta, &list_written);
    let mut tail = reader.replay(&mut journal, clean, &mut |batch| replay.batch(batch))?;
    if let Some(later) = tail.later {
        let (device, seq) = (members.devices[journal.next_device()].name.clone(), journal.durable().seq + 1);
        if tails == DamagedTails::Cut {
            return Err(PoolError::JournalDamaged { device, seq, later });
        }
        tracing::error!(
            device,
            batch = seq,
            "a batch of the journal is damaged, so the pool has lost its writes from there on"
        );
    }
    let has_old_doubts = replay.find_doubts_again(&mut tail, |block| reader.may_be_written(block))?;
    replay.finish(&tail, tails, &devices)?;
    holes::load(&mut state, &meta, &devices)?;
    holes::cover_used_blocks(&mut state, &meta, &devices)?;
    let cut = tail.later.map(|_| journal.clone());
    let (replayed, known) = (journal.live_batches(), journal.devices());
    journal.set_incarnation(incarnation);
    journal.add_rings(layouts[known..].iter().map(|layout| layout.journal_bytes));
    state.adopt_journal(journal);
    if replayed > 0 {
        tracing::info!(pool = %name, batches = replayed, "journal replayed");
    }

    let has_unknown_frees = state.health().has_unknown_frees();
    let engine = Engine::new(label.pool, options, devices, Box::new(meta), state);
    reserve_preallocated(&engine);
    if known < layouts.len() {
        // Before anything is written to the new devices; see `Journal::add_rings`.
        checkpoint::run(&engine)?;
        tracing::info!(pool = %name, from = known, to = layouts.len(), "devices were added to the pool");
    } else if tail.is_unknown || has_old_doubts {
        // Before a new batch overwrites the evidence.
        checkpoint::write(&engine)?;
    } else if has_unknown_frees {
        // Before blocks are reused, because the next recovery might be able to read the damaged leaf.
        checkpoint::run(&engine)?;
    }
    if let Some(journal) = cut {
        BatchReader { devices: &members.devices, layouts: &layouts }.erase_later(&journal)?;
    }
    Ok(engine)
}

/// Detects a device that was restored from an old copy, which otherwise looks cleanly closed. Call this
/// before anything is written.
pub(super) fn check_openings(members: &Members) -> Result<()> {
    let last = members.supers.iter().map(|sb| sb.incarnation).max().unwrap_or(0);
    // A newly added device has incarnation 0.
    let opened = members.supers.iter().zip(&members.devices).filter(|(sb, _)| sb.incarnation != 0);
    let old = opened.min_by_key(|(sb, _)| sb.incarnation).filter(|(sb, _)| sb.incarnation != last);
    let Some((sb, device)) = old else { return Ok(()) };
    // An interrupted opening also leaves devices behind, but then no batch has followed.
    if !members.supers.iter().all(|sb| sb.clean) && !has_batches_since(members, sb.incarnation) {
        return Ok(());
    }
    let why = format!(
        "it is as it was at opening {} of the pool, and another device as at opening {last}: restore all devices from the same \
         point in time",
        sb.incarnation
    );
    Err(PoolError::BadLabel { device: device.name.clone(), why })
}

fn has_batches_since(members: &Members, incarnation: u64) -> bool {
    let layouts: Vec<Layout> = members.labels.iter().map(|label| label.layout).collect();
    let rings: Vec<u64> = layouts.iter().map(|layout| layout.journal_bytes).collect();
    let start = Position { heads: vec![0; rings.len()], ..Position::default() };
    let journal = Journal::new(&rings, start, members.labels[0].pool_hash());
    BatchReader { devices: &members.devices, layouts: &layouts }.has_since(&journal, incarnation)
}

#[cfg(test)]
mod tests {
    use ballast_api::{BlockCount, VolumeId};
    use bytes::Bytes;

    use crate::engine::{checkpoint, commit};
    use crate::sim::SimDisks;
    use crate::{LogMark, LogOp, LogRecord, OpenOptions, Pool, PoolConfig, ReplicaConfig};

    /// The checkpoint has the truncated log, and the journal then gets entries from before the
    /// truncation.
    #[test]
    fn a_truncation_checkpointed_with_entries_in_flight_is_recovered() {
        let disks = SimDisks::new(&[64 << 20]);
        let config = PoolConfig { name: String::from("test"), journal_bytes: Some(4 << 20), ..PoolConfig::default() };
        Pool::create_on(&disks.devices(), &config).unwrap();
        let open = |disks: &SimDisks| {
            Pool::open_on(disks.devices(), OpenOptions { manual: true, ..OpenOptions::default() }).unwrap()
        };
        let run = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (pool, volume) = (open(&disks), VolumeId::from_bytes([1; 16]));
        let config = ReplicaConfig { blocks: BlockCount(100), user: Bytes::new() };
        let replica = run.block_on(pool.create_replica(volume, config)).unwrap();
        let append = |tag: u8, indices: std::ops::RangeInclusive<u64>| {
            let record = |index| {
                let mark = LogMark { index, tag: [tag; 16] };
                LogRecord { mark, header: Bytes::new(), op: LogOp::None }
            };
            replica.append(indices.map(record).collect(), Box::new(|result| result.unwrap())).unwrap();
        };
        append(1, 1..=5);
        commit::drive(pool.engine()).unwrap();
        append(1, 6..=7);
        {
            let mut state = pool.engine().state();
            let slot = state.replicas().slot_of(volume).unwrap();
            state.truncate(slot, Some(3), Box::new(|result| result.unwrap())).unwrap();
        }
        append(2, 4..=4);
        checkpoint::run(pool.engine()).unwrap();
        let last = |disks: SimDisks| open(&disks).replica(volume).unwrap().log_state().last.unwrap();
        assert_eq!(last(disks.copy()).index, 3, "no queued entry is durable yet");
        commit::drive(pool.engine()).unwrap();
        assert_eq!(last(disks.copy()), LogMark { index: 4, tag: [2; 16] });
        checkpoint::run(pool.engine()).unwrap();
        assert_eq!(last(disks.copy()), LogMark { index: 4, tag: [2; 16] });
    }
}
