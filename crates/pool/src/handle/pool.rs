//! The pool handle: lifetime, replicas, admission and settings.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use ballast_api::{PoolId, SnapshotId, VolumeId};

use super::Replica;
use crate::admin::ownership;
use crate::background::Background;
use crate::device::async_read::AsyncReader;
use crate::engine::{Engine, checkpoint, commit, prealloc};
use crate::error::{PoolError, Result};
use crate::format::batch::Record;
use crate::format::lineage::{Origin, Standing};
use crate::replica::{apply, install};
use crate::state::{Kind, ReplicaState, State};
use crate::types::{MAX_HARD_STATE_BYTES, ReplicaConfig};

/// An open pool. Clones refer to the same pool. It stays open until [`Pool::close`], or until the last
/// handle to it or to one of its replicas is dropped.
#[derive(Clone)]
pub struct Pool {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    engine: Arc<Engine>,
    pub(super) background: Background,
    pub(super) adding_devices: Mutex<()>,
    pub(super) log_memory: AtomicU64,
    rebuild_rate: AtomicU64,
}

impl Drop for Inner {
    /// Stops the threads without a checkpoint, as a crash would.
    fn drop(&mut self) {
        self.background.stop(&self.engine);
    }
}

impl std::fmt::Debug for Pool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pool").field("id", &self.id()).finish()
    }
}

impl Pool {
    /// Starts a recovered pool.
    pub(super) fn start(engine: Engine) -> Result<Self> {
        prealloc::measure_free_space(&engine);
        // From here on, an error stops the pool.
        let pool = Self {
            inner: Arc::new(Inner {
                background: Background::new(&engine),
                engine: Arc::new(engine),
                adding_devices: Mutex::default(),
                log_memory: AtomicU64::new(u64::MAX),
                rebuild_rate: AtomicU64::new(0),
            }),
        };
        let engine = pool.engine();
        if !engine.is_manual() {
            // First, because a leg can hang in any I/O.
            let mirrors = engine.devices.iter().filter_map(|device| device.mirror());
            mirrors.for_each(|mirror| mirror.use_threads(engine.options.hung_after));
        }
        let has_replayed = engine.state().journal.live_batches() > 0;
        if has_replayed {
            // Otherwise the next recovery would verify the last batch again, after peers have learned of it.
            engine.meta.pace().hurry();
            checkpoint::write(engine)?;
            engine.state().checkpoints.request();
        }
        if !engine.is_manual() {
            pool.inner.background.start(engine)?;
        }
        Ok(pool)
    }

    pub(crate) fn engine(&self) -> &Arc<Engine> {
        &self.inner.engine
    }

    /// Checkpoints, stops the threads and releases the devices. Other handles then get [`PoolError::Closed`].
    pub fn close(self) -> Result<(), PoolError> {
        let (engine, scrub) = (Arc::clone(self.engine()), Arc::clone(&self.inner.background.scrub));
        let finish = move || {
            engine.state().check()?;
            scrub.on(&engine).save(true)?;
            commit::drain(&engine)?;
            checkpoint::run(&engine)?;
            engine.devices.superblocks().try_for_each(|superblock| superblock.update(|sb| sb.clean = true))?;
            engine.devices.superblocks().try_for_each(|superblock| superblock.rewrite())
        };
        let result = if self.is_manual() {
            finish()
        } else {
            // On a thread that can be abandoned if a device hangs.
            match self.engine().threads.run("pool-close", finish) {
                Ok(Some(result)) => result,
                Ok(None) => self.check_open(),
                Err(error) => Err(PoolError::io("pool-close", "start thread", error)),
            }
        };
        self.inner.background.stop(self.engine());
        result
    }

    /// The pool's id.
    pub fn id(&self) -> PoolId {
        self.engine().id
    }

    /// Creates a volume's replica, durably. It succeeds if one with the same configuration exists.
    pub async fn create_replica(&self, volume: VolumeId, config: ReplicaConfig) -> Result<Replica, PoolError> {
        check_config(&config)?;
        let create = |state: &mut State| {
            if let Some(rs) = state.replicas.of(volume) {
                return if matches(rs, &config) { Ok(None) } else { Err(PoolError::ReplicaExists { volume }) };
            }
            state.admit_replica(config.user.len())?;
            let (slot, blocks) = (state.replicas.next_slot(), config.blocks.0);
            state.replicas.insert(ReplicaState::new(slot, Kind::Live, volume, blocks, config.user.clone()));
            Ok(Some(Record::Create { slot, volume, blocks, user: config.user.clone() }))
        };
        commit::record(self.engine(), create).await?;
        self.replica(volume)
    }

    /// Creates a replica of a new volume from a snapshot of `source`, durably. It shares the snapshot's blocks
    /// and has an empty log. The snapshot and its volume may be deleted later; the clone keeps what it needs.
    pub async fn clone_replica(
        &self,
        source: VolumeId,
        snapshot: SnapshotId,
        volume: VolumeId,
        config: ReplicaConfig,
    ) -> Result<Replica, PoolError> {
        check_config(&config)?;
        let mut retry = true;
        while retry {
            install::wait_until_durable(self.engine(), source).await?;
            let clone = |state: &mut State| {
                retry = state.replicas.is_installing(source);
                if retry { Ok(None) } else { add_clone(state, source, snapshot, volume, &config) }
            };
            commit::record(self.engine(), clone).await?;
        }
        self.replica(volume)
    }

    /// Deletes a replica, durably. The following checkpoints free its blocks.
    pub async fn delete_replica(&self, volume: VolumeId) -> Result<(), PoolError> {
        let engine = self.engine();
        let (done, result) = commit::callback();
        loop {
            let slot = engine.state().replicas.slot_of(volume)?;
            install::wait_until_durable(engine, volume).await?;
            if apply::wait_for_bulk_apply(engine, slot).await {
                continue;
            }
            let mut state = engine.state();
            state.check()?;
            let rs = state.replicas.of(volume).ok_or(PoolError::UnknownReplica { volume })?;
            if rs.slot == slot && !rs.bulk_apply && rs.installing.is_none() {
                state.delete_replica(slot, done);
                break;
            }
        }
        commit::wait(engine, result).await?;
        engine.signals.checkpointer.notify_all();
        Ok(())
    }

    /// A handle to a replica.
    pub fn replica(&self, volume: VolumeId) -> Result<Replica, PoolError> {
        let state = self.engine().state();
        state.check()?;
        state.replicas.slot_of(volume)?;
        Ok(Replica::new(self.clone(), volume))
    }

    /// The volumes that have a replica here.
    pub fn replicas(&self) -> Vec<VolumeId> {
        let mut volumes: Vec<VolumeId> = self.engine().state().replicas.volumes().collect();
        volumes.sort_unstable();
        volumes
    }

    /// Fails if the pool is faulted or closed.
    pub fn check_open(&self) -> Result<(), PoolError> {
        self.engine().state().check()
    }

    /// Reserves space for a write. A log cannot tolerate a failed append, so each write is admitted before
    /// it is proposed. Keep the admission until the write is in the log or has failed.
    pub fn admit(&self, blocks: u64) -> Result<Admission, PoolError> {
        let mut state = self.engine().state();
        state.check()?;
        state.unpromised_availability(blocks)?;
        state.alloc.admit(blocks);
        Ok(Admission { pool: self.clone(), blocks })
    }

    /// Like [`Pool::admit`] for a new write, which is also refused while the pool is over
    /// [`read_only_percent`](crate::OpenOptions::read_only_percent) or short of metadata space. Do not use it
    /// for entries that another replica has logged: the entries after them may be the ones that free space.
    pub fn admit_write(&self, blocks: u64) -> Result<Admission, PoolError> {
        self.engine().state().check_new_write(blocks)?;
        self.admit(blocks)
    }

    /// Whether the pool has space for new writes.
    pub fn takes_writes(&self) -> bool {
        self.engine().state().exceeded_limit().is_none()
    }

    /// Makes volume reads asynchronous and direct, so that they use neither a thread nor the page cache.
    /// Small reads are kept in the block cache instead. Mirrors are still read on threads.
    ///
    /// Call this in a tokio runtime with I/O and timers, and spawn the returned task. It does not keep the
    /// pool open. Without it, or after an error here, reads work as before.
    pub fn read_directly(&self) -> std::io::Result<impl Future<Output = ()> + Send + use<>> {
        let (reader, task) = AsyncReader::new()?;
        self.engine().async_reader.set(reader).map_err(|_| std::io::ErrorKind::AlreadyExists)?;
        Ok(task)
    }

    /// Stops sparse files from growing while less than this percentage of their file system is free.
    pub fn set_keep_free_percent(&self, percent: u8) {
        self.engine().preallocator.set_keep_free_percent(percent);
        prealloc::measure_free_space(self.engine());
    }

    /// Sets the bytes per second that all rebuilds from this pool may send. The default, 0, is no limit.
    pub fn set_rebuild_rate(&self, rate: u64) {
        self.inner.rebuild_rate.store(rate, Ordering::Relaxed);
    }

    /// The limit that senders apply.
    pub fn rebuild_rate(&self) -> u64 {
        self.inner.rebuild_rate.load(Ordering::Relaxed)
    }

    /// Checkpoints the whole pool, and waits until that is durable.
    pub async fn checkpoint(&self) -> Result<(), PoolError> {
        checkpoint::run_and_wait(self.engine()).await
    }

    /// Compares the allocator with the maps and logs, as [`inspect`](crate::inspect()) does, and returns the
    /// problems. The pool must be idle.
    pub fn check(&self, verify: bool) -> Result<Vec<String>, PoolError> {
        let engine = self.engine();
        let _exclusive = engine.exclude_checkpoints();
        ownership::check(&engine.state(), &*engine.meta, &engine.devices, verify).map(|check| check.problems)
    }
}

fn check_config(config: &ReplicaConfig) -> Result<()> {
    if config.user.len() > MAX_HARD_STATE_BYTES {
        return Err(PoolError::invalid("the user part of a replica's configuration has at most 64 KiB"));
    }
    Ok(())
}

/// The replica may have grown since it was created.
fn matches(rs: &ReplicaState, config: &ReplicaConfig) -> bool {
    rs.capacity >= config.blocks.0 && rs.user == config.user
}

fn add_clone(
    state: &mut State,
    source: VolumeId,
    snapshot: SnapshotId,
    volume: VolumeId,
    config: &ReplicaConfig,
) -> Result<Option<Record>> {
    let unknown = || PoolError::UnknownSnapshot { volume: source, snapshot };
    let from = state.replicas.of(source).ok_or(PoolError::UnknownReplica { volume: source })?;
    // The snapshots that a rebuild takes are not journalled, so a replay might not find this one.
    let found =
        from.map.lineage().find(snapshot).filter(|s| s.standing == Standing::Visible && from.changes.rebuild.is_none());
    let (found, source, blocks) = (*found.ok_or_else(unknown)?, from.slot, config.blocks.0);
    if let Some(rs) = state.replicas.of(volume) {
        let same_origin = rs.map.lineage().origin == Some(Origin { slot: source, generation: found.generation });
        return if same_origin && matches(rs, config) { Ok(None) } else { Err(PoolError::ReplicaExists { volume }) };
    }
    if blocks < found.blocks {
        return Err(PoolError::invalid(format!("a clone of {blocks} blocks of a snapshot of {} blocks", found.blocks)));
    }
    state.admit_replica(config.user.len())?;
    let (slot, user) = (state.replicas.next_slot(), config.user.clone());
    state.replicas.insert_clone(slot, volume, (blocks, user.clone()), (source, snapshot)).ok_or_else(unknown)?;
    // A replay must take the snapshot before it meets the clone.
    state.queue_applied(source);
    Ok(Some(Record::Clone { slot, volume, blocks, user, source, snapshot }))
}

/// Space that is reserved for a write, until this is dropped.
#[derive(Debug)]
pub struct Admission {
    pool: Pool,
    blocks: u64,
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.pool.engine().state().alloc.end_admission(self.blocks);
    }
}
