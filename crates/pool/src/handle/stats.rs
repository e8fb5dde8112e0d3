//! Pool statistics.

use std::sync::atomic::Ordering;

use super::Pool;
use crate::device::Purpose;
use crate::format::BLOCK;
use crate::state::{Kind, ReplicaState};
use crate::types::{DeviceStats, PoolStats};

impl Pool {
    /// How long the devices have recently taken.
    pub fn latency(&self) -> crate::DiskLatency {
        self.engine().latency.recent()
    }

    /// The worst figures of the period that [`Pool::latency`] covers, and of the write in flight.
    pub fn peak_latency(&self) -> crate::DiskLatency {
        self.engine().latency.peak()
    }

    /// Whether that device of [`PoolStats::devices`] has had a burst of bad blocks since the pool was opened.
    #[doc(hidden)]
    pub fn is_device_failing(&self, number: usize) -> bool {
        self.engine().devices.iter().nth(number).is_some_and(|device| device.bad_blocks.is_failing())
    }

    /// How the pool-wide lock has been used.
    pub fn lock_stats(&self) -> crate::LockStats {
        self.engine().lock.stats()
    }

    /// Times every hold of the pool-wide lock from now on, which costs two clock reads each.
    pub fn time_lock(&self) {
        self.engine().lock.start_timing();
    }

    /// Current usage, and counters since the pool was opened.
    pub fn stats(&self) -> PoolStats {
        let engine = self.engine();
        let mut state = engine.state();
        let read_only = state.exceeded_limit().is_some() || state.is_out_of_blocks();
        let is_filling = state.is_near_threshold();
        let bitmap = state.bitmap();
        let live = || state.replicas().values().filter(|rs| rs.kind() == Kind::Live);
        let own = |rs: &ReplicaState| rs.map().mapped() - rs.map().lineage().inherited;
        let present = state.replicas().values().filter(|rs| !rs.kind().is_gone());
        let accounted: u64 = present.map(|rs| own(rs) + rs.log().log_only() + rs.map().lineage().held).sum();
        let written = |purpose: Purpose| -> u64 {
            engine.devices.iter().map(|device| device.written[purpose as usize].load(Ordering::Relaxed)).sum()
        };
        let ((journal_used, journal), (batches, records)) = (state.journal().usage(), state.journal().written());
        let devices = engine.devices.iter().enumerate().map(|(number, device)| {
            let (preallocated, blocks) = bitmap.preallocated(number);
            DeviceStats {
                name: device.raw().name(),
                fenced: device.failure().map(str::to_owned),
                capacity_bytes: blocks * BLOCK,
                prepared_bytes: preallocated * BLOCK,
                written_bytes: device.written_total(),
                flushes: device.flushes.load(Ordering::Relaxed),
                bad_blocks: device.bad_blocks.count(),
                sides: device.mirror().map(|mirror| mirror.stats()).unwrap_or_default(),
            }
        });
        let devices: Vec<DeviceStats> = devices.collect();
        let annexes: u64 = (0..devices.len()).map(|number| engine.devices.layout(number).annexes.bytes()).sum();
        PoolStats {
            id: engine.id,
            capacity_bytes: (bitmap.capacity() * BLOCK).saturating_sub(annexes),
            allocated_bytes: bitmap.used() * BLOCK - annexes,
            free_bytes: bitmap.free() * BLOCK,
            logical_bytes: live().map(|rs| rs.capacity() * BLOCK).sum(),
            mapped_bytes: live().map(|rs| own(rs) * BLOCK).sum(),
            log_bytes: live().map(|rs| rs.log().log_only() * BLOCK).sum(),
            log_entries: live().map(|rs| rs.log().len()).sum(),
            snapshot_bytes: live().map(|rs| rs.map().lineage().held * BLOCK).sum(),
            deleted_bytes: bitmap.used().saturating_sub(accounted + annexes / BLOCK) * BLOCK,
            is_filling,
            read_only,
            metadata_bytes: state.budget().usage().usable,
            metadata_used_bytes: state.budget().usage().stored,
            discarded_bytes: self.inner.background.discarder.discarded(),
            journal_bytes: journal * BLOCK,
            journal_used_bytes: journal_used * BLOCK,
            payload_bytes_written: written(Purpose::Payload),
            journal_bytes_written: written(Purpose::Journal),
            checkpoint_bytes_written: written(Purpose::Checkpoint),
            prepare_bytes_written: written(Purpose::Preallocation),
            superblock_bytes_written: written(Purpose::Superblock),
            device_flushes: devices.iter().map(|device| device.flushes).sum(),
            mended_blocks: engine.repaired_blocks.load(Ordering::Relaxed),
            batches,
            records,
            checkpoints: state.checkpoints().count(),
            map_bytes: state.leaves().bytes(),
            devices,
        }
    }
}
