//! The pool's handle, its threads, and what they share.
//!
//! Threads: the *writer* (journal), the *checkpointer*, the *preparer* (sparse files only), and readers on demand. A
//! manual pool has none; every step then runs on the calling thread.

use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use ballast_api::{PoolId, VolumeId};
use tokio::sync::oneshot;

use crate::cache::WriteCache;
use crate::create::{self, MAX_DEVICES};
use crate::error::{PoolError, Result};
use crate::format::BLOCK;
use crate::format::batch::Record;
use crate::format::label::Layout;
use crate::grown::Grown;
use crate::io::{Device, FileDevice, PoolDevice, Purpose};
use crate::jobs::Jobs;
use crate::journal::writer;
use crate::members::has_mirrors;
use crate::meta::{MetaStore, SuperStore};
use crate::replica::Replica;
use crate::scrub::Scrub;
use crate::state::replica::{Kind, ReplicaState};
use crate::state::{Core, Done, Room};
use crate::threads::Threads;
use crate::types::{DeviceStats, OpenOptions, PoolConfig, PoolStats, ReplicaConfig};

/// What handles and threads share.
pub(crate) struct Shared {
    pub(crate) id: PoolId,
    pub(crate) devices: Grown<Arc<PoolDevice>>,
    pub(crate) layouts: Grown<Layout>,
    pub(crate) supers: Grown<Arc<SuperStore>>,
    /// One growth at a time.
    pub(crate) growing: Mutex<()>,
    /// There is a thread that prepares and discards.
    pub(crate) prepares: AtomicBool,
    pub(crate) meta: Box<dyn MetaStore>,
    core: Mutex<Core>,
    pub(crate) manual: bool,
    pub(crate) wake_writer: Condvar,
    pub(crate) wake_checkpoint: Condvar,
    pub(crate) wake_prepare: Condvar,
    pub(crate) wake_resilver: Condvar,
    /// Blocks or journal space came free.
    pub(crate) space: Condvar,
    pub(crate) threads: Arc<Threads>,
    pub(crate) watchdog_ends: AtomicBool,
    pub(crate) jobs: Jobs,
    pub(crate) cache: WriteCache,
    /// One checkpoint at a time.
    checkpointing: Mutex<()>,
    /// The crc of the batch being written (writer thread only).
    pub(crate) batch_crc: AtomicU32,
    /// Those who wait for that batch.
    pub(crate) in_flight: Mutex<Vec<Done>>,
    /// Damaged blocks that were put back.
    pub(crate) mended: AtomicU64,
    /// Bytes of free space that were given back to the devices.
    pub(crate) discarded: AtomicU64,
    /// See [`Pool::set_log_memory`].
    pub(crate) log_memory: AtomicU64,
    /// See [`Pool::set_keep_free_percent`].
    pub(crate) keep_free_percent: AtomicU8,
    /// See [`Pool::set_rebuild_rate`].
    pub(crate) rebuild_rate: AtomicU64,
    pub(crate) scrub: Arc<Scrub>,
}

impl Shared {
    #[allow(clippy::too_many_arguments)]
    pub(crate) fn new(
        id: PoolId,
        devices: Vec<Arc<PoolDevice>>,
        layouts: Vec<Layout>,
        supers: Vec<Arc<SuperStore>>,
        meta: Box<dyn MetaStore>,
        core: Core,
    ) -> Self {
        let threads = Arc::<Threads>::default();
        Self {
            id,
            devices: Grown::new(devices, MAX_DEVICES),
            layouts: Grown::new(layouts, MAX_DEVICES),
            supers: Grown::new(supers, MAX_DEVICES),
            growing: Mutex::default(),
            prepares: AtomicBool::new(false),
            scrub: Scrub::load(&*meta, &core.options),
            meta,
            manual: core.options.manual,
            cache: WriteCache::new(core.options.cache),
            core: Mutex::new(core),
            wake_writer: Condvar::new(),
            wake_checkpoint: Condvar::new(),
            wake_prepare: Condvar::new(),
            wake_resilver: Condvar::new(),
            space: Condvar::new(),
            jobs: Jobs::new("pool-read", 16, Arc::clone(&threads)),
            threads,
            watchdog_ends: AtomicBool::new(false),
            checkpointing: Mutex::new(()),
            batch_crc: AtomicU32::new(0),
            in_flight: Mutex::default(),
            mended: AtomicU64::new(0),
            discarded: AtomicU64::new(0),
            log_memory: AtomicU64::new(u64::MAX),
            keep_free_percent: AtomicU8::new(0),
            rebuild_rate: AtomicU64::new(0),
        }
    }

    pub(crate) fn core(&self) -> MutexGuard<'_, Core> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// As long as the guard lives nobody else makes a checkpoint.
    pub(crate) fn no_checkpoint(&self) -> MutexGuard<'_, ()> {
        self.meta.pace().hurry_while(|| self.checkpointing.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Blocks that are kept free for what makes room, of so many.
    pub(crate) fn reserve_of(capacity: u64) -> u64 {
        (capacity / 128).clamp(16, 16384)
    }

    /// Waits a while; the caller checks its condition again.
    pub(crate) fn wait<'a>(&self, on: &Condvar, core: MutexGuard<'a, Core>) -> MutexGuard<'a, Core> {
        on.wait_timeout(core, Duration::from_secs(1)).unwrap_or_else(PoisonError::into_inner).0
    }

    /// Nothing is written any more; everybody who waits is told.
    pub(crate) fn fence(&self, reason: &str) {
        let (items, waiters) = {
            let mut core = self.core();
            if core.fenced.is_some() {
                return;
            }
            tracing::error!(pool = %core.options.name, reason, "pool fenced");
            core.fenced = Some(reason.to_owned());
            for rs in core.replicas.values_mut() {
                rs.waiters.clear();
                rs.unmapping = false;
                rs.unmap_waiters.clear();
            }
            (std::mem::take(&mut core.queue), std::mem::take(&mut core.checkpoint.waiters))
        };
        writer::refuse(items, || PoolError::Fenced { reason: reason.to_owned() });
        for waiter in waiters {
            let _ = waiter.send(Err(PoolError::Fenced { reason: reason.to_owned() }));
        }
        self.scrub.close();
        self.wake_all();
    }

    /// What a thread of the pool answers, unless a device has it.
    pub(crate) async fn hear<T>(&self, answer: oneshot::Receiver<Result<T>>) -> Result<T> {
        if let Some(Ok(result)) = self.threads.unless_hung(answer).await {
            return result;
        }
        self.core().check()?;
        Err(PoolError::Closed)
    }

    pub(crate) fn wake_all(&self) {
        self.wake_writer.notify_all();
        self.wake_checkpoint.notify_all();
        self.wake_prepare.notify_all();
        self.wake_resilver.notify_all();
        self.space.notify_all();
    }

    /// A manual pool writes what is queued; others have a thread for that.
    pub(crate) fn drive(&self) -> Result<()> {
        if self.manual {
            while self.write_batch(false)? {}
        } else {
            self.wake_writer.notify_one();
        }
        Ok(())
    }

    /// Waits for room for `blocks` new blocks; returns with the lock held.
    pub(crate) fn make_room(&self, blocks: u64, room: fn(&Core, u64) -> Result<Room>) -> Result<MutexGuard<'_, Core>> {
        let mut core = self.core();
        loop {
            core.check()?;
            let checkpoint = match room(&core, blocks)? {
                Room::Yes => {
                    core.waited_for = 0;
                    if !self.manual && core.alloc.wants_preparation(crate::prepare::CHUNK_BLOCKS).is_some() {
                        self.wake_prepare.notify_one();
                    }
                    return Ok(core);
                }
                Room::Wait { checkpoint } => checkpoint,
            };
            if self.manual {
                drop(core);
                let wrote = self.write_batch(true)?;
                let prepared = self.prepare_chunk(true)?;
                if checkpoint || (!wrote && !prepared) {
                    self.run_checkpoint()?;
                }
                core = self.core();
            } else {
                core.waited_for = core.waited_for.max(blocks);
                core.urgent |= core.frees_soon > 0;
                core.checkpoint.requested |= checkpoint;
                core.checkpoint.is_awaited |= checkpoint;
                self.wake_all();
                self.meta.pace().hurry();
                core = self.wait(&self.space, core);
            }
        }
    }

    /// Queues a record and waits until it is durable.
    pub(crate) async fn record(&self, change: impl FnOnce(&mut Core) -> Result<Option<Record>>) -> Result<()> {
        let (tx, rx) = oneshot::channel();
        {
            let mut core = self.core();
            core.check()?;
            let Some(record) = change(&mut core)? else { return Ok(()) };
            let done = Box::new(move |result| {
                let _ = tx.send(result);
            });
            core.push_record(record, true, Some(done));
        }
        self.drive()?;
        rx.await.map_err(|_| PoolError::Closed)?
    }
}

/// A pool that is open. Clones are the same pool. It stays open until [`Pool::close`], or until the last handle, of the
/// pool or of a replica, is dropped.
#[derive(Clone)]
pub struct Pool {
    inner: Arc<Inner>,
}

/// Dropping the last handle stops the threads, as a crash would.
struct Inner {
    shared: Arc<Shared>,
    watchdog: Mutex<Option<JoinHandle<()>>>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Inner {
    fn stop(&self) {
        self.shared.core().closing = true;
        self.shared.meta.pace().hurry();
        self.shared.scrub.close();
        self.shared.wake_all();
        self.shared.jobs.close();
        let ended = self.shared.threads.join();
        self.shared.watchdog_ends.store(true, Ordering::Release);
        let watchdog = self.watchdog.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(watchdog) = watchdog.filter(|thread| thread.thread().id() != std::thread::current().id()) {
            watchdog.thread().unpark();
            let _ = watchdog.join();
        }
        let rest = {
            let mut core = self.shared.core();
            core.replicas.values_mut().for_each(|rs| rs.waiters.clear());
            core.checkpoint.waiters.clear();
            std::mem::take(&mut core.queue)
        };
        writer::refuse(rest, || PoolError::Closed);
        if !ended {
            // The thread that hangs still has the devices. They stay locked until it lets go of them.
            return;
        }
        self.shared.meta.close();
        for device in self.shared.devices.iter() {
            let _ = device.raw().unlock();
        }
    }
}

impl std::fmt::Debug for Pool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pool").field("id", &self.inner.shared.id).finish()
    }
}

impl Pool {
    /// Makes a pool. Refuses devices that carry data; missing files are made, sparse.
    pub fn create(config: &PoolConfig) -> Result<PoolId, PoolError> {
        let mut devices: Vec<Arc<dyn Device>> = Vec::new();
        for device in &config.devices {
            let name = device.path.display().to_string();
            create::make_file(device).map_err(|e| PoolError::io(&name, "create", e))?;
            let file =
                FileDevice::open(&device.path, Default::default()).map_err(|e| PoolError::io(&name, "open", e))?;
            devices.push(Arc::new(file));
        }
        Self::create_on(&devices, config)
    }

    /// Makes a pool on these devices; the paths of `config` are not looked at.
    pub fn create_on(devices: &[Arc<dyn Device>], config: &PoolConfig) -> Result<PoolId, PoolError> {
        create::create_on(devices, config)
    }

    /// Opens the pool on the devices of `config`, or makes it there when all of them are blank or missing. A creation that
    /// was interrupted begins again. When all devices of a pool are there and others are blank or missing, the pool grows by
    /// those: they get the next numbers, in the order given, and belong to it from then on; what `config` says about
    /// journal and metadata is for them. Anything else is the error of [`Pool::open`] or [`Pool::create`]; nothing is wiped.
    pub fn open_or_create(config: &PoolConfig, options: OpenOptions) -> Result<Pool, PoolError> {
        create::check_count(config.devices.len())?;
        let paths: Vec<PathBuf> = config.devices.iter().map(|device| device.path.clone()).collect();
        let file = |path: &PathBuf| -> Result<Arc<dyn Device>, PoolError> {
            let failed = |error| PoolError::io(&path.display().to_string(), "open", error);
            let device = FileDevice::open(path, options.io).map_err(failed)?;
            // A dead disk may well be opened.
            if device.len() >= BLOCK {
                device.read_at(0, &mut [0; BLOCK as usize]).map_err(failed)?;
            }
            Ok(Arc::new(device))
        };
        let open = |paths: &[&PathBuf]| paths.iter().map(|path| file(path)).collect::<Result<Vec<_>, PoolError>>();
        let (absent, present): (Vec<_>, Vec<_>) = config.devices.iter().partition(|device| create::is_absent(device));
        let present: Vec<&PathBuf> = present.into_iter().map(|device| &device.path).collect();
        let there = match open(&present) {
            Ok(there) => there,
            Err(failed) => {
                // A pool of mirrors may do without a dead disk, and take new ones all the same.
                let there: Vec<_> = present.into_iter().filter_map(|path| file(path).ok()).collect();
                if !absent.is_empty() || !has_mirrors(&there) {
                    return Self::open(&paths, options);
                }
                return match Self::open_or_create_on(there, config, options) {
                    Err(PoolError::DeviceMissing { .. }) => Err(failed),
                    result => result,
                };
            }
        };
        if !absent.is_empty() && !create::takes_new_files(&there, options.lost_sides)? {
            return Self::open(&paths, options);
        }
        drop(there);
        for device in absent {
            let name = device.path.display().to_string();
            create::make_file(device).map_err(|e| PoolError::io(&name, "create", e))?;
        }
        Self::open_or_create_on(open(&paths.iter().collect::<Vec<_>>())?, config, options)
    }

    /// The same on given devices; the paths of `config` are not looked at.
    pub fn open_or_create_on(
        devices: Vec<Arc<dyn Device>>,
        config: &PoolConfig,
        options: OpenOptions,
    ) -> Result<Pool, PoolError> {
        create::create_or_grow(&devices, config, options.lost_sides)?;
        Self::open_on(devices, options)
    }

    /// Opens a pool: takes it over, recovers, starts its threads. The order of the paths does not matter. A device that cannot be
    /// opened is no obstacle when it is a side of a mirror that can do without it.
    pub fn open(paths: &[PathBuf], options: OpenOptions) -> Result<Pool, PoolError> {
        let mut devices: Vec<Arc<dyn Device>> = Vec::new();
        let mut failed = None;
        for path in paths {
            match FileDevice::open(path, options.io) {
                Ok(device) => devices.push(Arc::new(device)),
                Err(e) => failed = failed.or_else(|| Some(PoolError::io(&path.display().to_string(), "open", e))),
            }
        }
        match failed {
            Some(failed) if !has_mirrors(&devices) => Err(failed),
            Some(failed) => {
                tracing::warn!(%failed, "a device of a pool with mirrors is missing");
                match Self::open_on(devices, options) {
                    Err(PoolError::DeviceMissing { .. }) => Err(failed),
                    result => result,
                }
            }
            None => Self::open_on(devices, options),
        }
    }

    /// The same on given devices.
    pub fn open_on(devices: Vec<Arc<dyn Device>>, options: OpenOptions) -> Result<Pool, PoolError> {
        let shared = Arc::new(crate::recover::open(devices, options)?);
        shared.look_below();
        // From here on it is stopped when anything fails.
        let pool = Pool { inner: Arc::new(Inner { shared, watchdog: Mutex::new(None) }) };
        let shared = pool.shared();
        if !shared.manual {
            // Before anything that a side may keep waiting.
            let hung_after = shared.core().options.hung_after;
            let mirrors = shared.devices.iter().filter_map(|device| device.mirror());
            mirrors.for_each(|mirror| mirror.use_threads(hung_after));
        }
        let has_replayed = shared.core().journal.live_batches() > 0;
        if has_replayed {
            // The next opening would judge the last batch anew, of which others have been told by then. Everybody waits for this one.
            shared.meta.pace().hurry();
            shared.checkpoint_once()?;
            shared.core().checkpoint.requested = true;
        }
        if !shared.manual {
            let prepare = shared.core().options.discard_after.is_some()
                || shared.devices.iter().any(|device| device.raw().needs_preparation());
            *pool.inner.watchdog.lock().unwrap_or_else(PoisonError::into_inner) = crate::watchdog::start(shared)?;
            spawn(WRITER, shared, writer_thread)?;
            spawn("pool-checkpoint", shared, crate::checkpoint::thread)?;
            spawn("pool-scrub", shared, crate::scrub::thread)?;
            spawn("pool-ahead", shared, crate::map::ahead::thread)?;
            if prepare {
                shared.prepares.store(true, Ordering::SeqCst);
                spawn("pool-prepare", shared, crate::prepare::thread)?;
            }
            if shared.devices.iter().any(|device| device.mirror().is_some()) {
                spawn("pool-resilver", shared, crate::resilver::thread)?;
            }
        }
        Ok(pool)
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.inner.shared
    }

    /// Checkpoints, stops the threads and gives the devices back. Other handles get [`PoolError::Closed`] from now on.
    pub fn close(self) -> Result<(), PoolError> {
        let shared = Arc::clone(self.shared());
        let result = if shared.manual {
            shared.finish()
        } else {
            // On a thread that can be left behind when a device hangs.
            match self.shared().threads.run("pool-close", move || shared.finish()) {
                Ok(Some(result)) => result,
                Ok(None) => self.shared().core().check(),
                Err(error) => Err(PoolError::io("pool-close", "start thread", error)),
            }
        };
        self.inner.stop();
        result
    }

    /// The pool's id.
    pub fn id(&self) -> PoolId {
        self.shared().id
    }

    /// Figures since the pool was opened.
    pub fn stats(&self) -> PoolStats {
        self.shared().stats()
    }

    /// Makes a replica of a volume; durable on return. The same one again is fine, another one is refused.
    pub async fn create_replica(&self, volume: VolumeId, config: ReplicaConfig) -> Result<Replica, PoolError> {
        if config.user.len() > crate::types::MAX_HARD_STATE_BYTES {
            return Err(PoolError::invalid("the user part of a replica's configuration has at most 64 KiB"));
        }
        let shared = self.shared();
        shared
            .record(|core| {
                if let Some(rs) = core.by_volume.get(&volume).and_then(|slot| core.replicas.get(slot)) {
                    // It may have grown since.
                    let same = rs.capacity >= config.blocks.0 && rs.user == config.user;
                    return if same { Ok(None) } else { Err(PoolError::ReplicaExists { volume }) };
                }
                core.check_new_replica()?;
                core.space.expect(config.user.len());
                let slot = core.next_slot;
                core.next_slot += 1;
                let rs = ReplicaState::new(slot, Kind::Live, volume, config.blocks.0, config.user.clone());
                core.replicas.insert(slot, rs);
                core.by_volume.insert(volume, slot);
                Ok(Some(Record::Create { slot, volume, blocks: config.blocks.0, user: config.user.clone() }))
            })
            .await?;
        self.replica(volume)
    }

    /// Removes a replica; durable on return. Its blocks are given back by the next checkpoints.
    pub async fn delete_replica(&self, volume: VolumeId) -> Result<(), PoolError> {
        let shared = self.shared();
        let (tx, rx) = oneshot::channel();
        loop {
            let slot = *shared.core().by_volume.get(&volume).ok_or(PoolError::UnknownReplica { volume })?;
            shared.wait_installed(volume).await?;
            if shared.wait_unmapped(slot).await {
                continue;
            }
            let mut core = shared.core();
            core.check()?;
            if core.slot_of(volume)? != slot || core.replica(slot)?.unmapping || core.is_installing(volume) {
                continue;
            }
            core.by_volume.remove(&volume);
            let mut frees = Vec::new();
            if let Some(rs) = core.replicas.get_mut(&slot) {
                rs.kind = Kind::Deleted;
                rs.hide_snapshots();
                rs.waiters.clear();
                rs.drop_log(&mut frees);
            }
            core.checkpoint.requested = true;
            let done = Box::new(move |result| drop(tx.send(result)));
            core.push_freeing(slot, Record::Delete { slot }, frees, true, Some(done));
            break;
        }
        shared.drive()?;
        rx.await.map_err(|_| PoolError::Closed)??;
        shared.wake_checkpoint.notify_all();
        Ok(())
    }

    /// A handle to a replica.
    pub fn replica(&self, volume: VolumeId) -> Result<Replica, PoolError> {
        let core = self.shared().core();
        core.check()?;
        core.slot_of(volume)?;
        Ok(Replica::new(self.clone(), volume))
    }

    /// The volumes that have a replica here.
    pub fn replicas(&self) -> Vec<VolumeId> {
        let mut volumes: Vec<VolumeId> = self.shared().core().by_volume.keys().copied().collect();
        volumes.sort_unstable();
        volumes
    }

    /// Whether the pool takes anything at all: it is neither fenced nor closed.
    pub fn check_open(&self) -> Result<(), PoolError> {
        self.shared().core().check()
    }

    /// Promises room for a write of this many blocks, or says that there is none. A log cannot bear an append that finds
    /// no space, so every write is admitted before it is proposed, and keeps its promise until it is answered: then it
    /// is in the log, or never will be.
    pub fn admit(&self, blocks: u64) -> Result<Admission, PoolError> {
        let mut core = self.shared().core();
        core.check()?;
        core.room_beside_admitted(blocks)?;
        core.admitted += blocks;
        Ok(Admission { pool: self.clone(), blocks })
    }

    /// The same for a write that is new: it is also refused while the pool is over its threshold
    /// ([`OpenOptions::read_only_percent`]), or has little room for metadata. What another replica's log holds already has to go through [`Pool::admit`]: a
    /// replica that refuses it never gets to the entries behind it, which may be those that free space.
    pub fn admit_write(&self, blocks: u64) -> Result<Admission, PoolError> {
        self.shared().core().check_new_write(blocks)?;
        self.admit(blocks)
    }

    /// Whether new writes are taken, as far as space goes.
    pub fn takes_writes(&self) -> bool {
        self.shared().core().takes_no_writes().is_none()
    }

    /// Stops sparse files from growing while less than this percentage of their file system is free.
    pub fn set_keep_free_percent(&self, percent: u8) {
        self.shared().keep_free_percent.store(percent, Ordering::Relaxed);
        self.shared().look_below();
    }

    /// Sets the bytes per second that all rebuilds from this pool may send. The default, 0, is no limit.
    pub fn set_rebuild_rate(&self, rate: u64) {
        self.shared().rebuild_rate.store(rate, Ordering::Relaxed);
    }

    /// The limit that senders apply.
    pub fn rebuild_rate(&self) -> u64 {
        self.shared().rebuild_rate.load(Ordering::Relaxed)
    }

    /// Whether it was opened with [`OpenOptions::manual`].
    pub fn is_manual(&self) -> bool {
        self.shared().manual
    }

    /// Whether a checkpoint is due. The caller of a manual pool has to make it.
    pub fn wants_checkpoint(&self) -> bool {
        self.shared().core().checkpoint.requested
    }

    /// A manual pool: writes one batch, lazy records included; `false` when there was nothing to write.
    pub fn write_batch(&self) -> Result<bool, PoolError> {
        if !self.shared().manual {
            return Err(PoolError::invalid("write_batch is for manual pools"));
        }
        self.shared().write_batch(true)
    }

    /// A manual pool: gives free space back to what is below it, as far as it was free at the call before this one too.
    /// Returns how many bytes. Other pools do that by themselves ([`OpenOptions::discard_after`]).
    pub fn discard(&self) -> Result<u64, PoolError> {
        if !self.shared().manual {
            return Err(PoolError::invalid("discard is for manual pools"));
        }
        self.shared().discard_idle()
    }

    /// A manual pool: makes a checkpoint, and does some work between the moment that it shows and that at which it is stored. The work must
    /// not need a checkpoint itself, and no rollback or clone.
    #[cfg(feature = "sim")]
    pub fn checkpoint_while(&self, work: impl FnOnce()) -> Result<(), PoolError> {
        self.shared().checkpoint_while(work)
    }

    /// Makes a checkpoint of the whole pool; durable on return.
    pub async fn checkpoint(&self) -> Result<(), PoolError> {
        self.shared().checkpoint_and_wait().await
    }
}

/// Room that is promised to a write; given back when dropped.
#[derive(Debug)]
pub struct Admission {
    pool: Pool,
    blocks: u64,
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.pool.shared().core().admitted -= self.blocks;
    }
}

const WRITER: &str = "pool-writer";

pub(crate) fn spawn(name: &str, shared: &Arc<Shared>, run: fn(&Shared)) -> Result<()> {
    let (work, writes) = (Arc::clone(shared), name == WRITER);
    let spawned = shared.threads.spawn(name, move || {
        // Others wait for what it does: without it they would wait for ever.
        if std::panic::catch_unwind(AssertUnwindSafe(|| run(&work))).is_err() {
            let reason = "one of its threads panicked, please report this";
            work.fence(reason);
            if writes {
                work.answer(|| Err(PoolError::Fenced { reason: reason.to_owned() }));
            }
        }
    });
    spawned.map(drop).map_err(|e| PoolError::io(name, "start thread", e))
}

fn writer_thread(shared: &Shared) {
    loop {
        match shared.write_batch(false) {
            Ok(true) => {}
            Ok(false) => {
                let core = shared.core();
                if core.closing || core.fenced.is_some() {
                    return;
                }
                if !core.urgent {
                    drop(shared.wait(&shared.wake_writer, core));
                }
            }
            Err(e) => {
                shared.fence(&e.to_string());
                return;
            }
        }
    }
}

impl Shared {
    fn stats(&self) -> PoolStats {
        let mut core = self.core();
        let read_only = core.takes_no_writes().is_some();
        let is_filling = core.is_filling();
        let live = || core.replicas.values().filter(|rs| rs.kind == Kind::Live);
        let installing = core.replicas.values().filter(|rs| rs.kind == (Kind::Shadow { dropped: false }));
        let held = |rs: &ReplicaState| rs.mapped - rs.lineage.inherited + rs.log_only + rs.lineage.held;
        let known: u64 = live().chain(installing).map(held).sum();
        let sum = |purpose: Purpose| {
            self.devices.iter().map(|d| d.written[purpose as usize].load(Ordering::Relaxed)).sum::<u64>()
        };
        let (journal_used, journal) = core.journal.usage();
        let devices = self.devices.iter().enumerate().map(|(at, device)| {
            let (prepared, blocks) = core.alloc.prepared(at);
            DeviceStats {
                name: device.raw().name(),
                fenced: device.failure().map(str::to_owned),
                capacity_bytes: blocks * BLOCK,
                prepared_bytes: prepared * BLOCK,
                written_bytes: device.written_total(),
                flushes: device.flushes.load(Ordering::Relaxed),
                bad_blocks: device.bad_blocks.count(),
                sides: device.mirror().map(|mirror| mirror.stats()).unwrap_or_default(),
            }
        });
        let devices: Vec<DeviceStats> = devices.collect();
        PoolStats {
            id: self.id,
            capacity_bytes: core.alloc.capacity() * BLOCK,
            allocated_bytes: core.alloc.used() * BLOCK,
            free_bytes: core.alloc.free() * BLOCK,
            logical_bytes: live().map(|rs| rs.capacity * BLOCK).sum(),
            mapped_bytes: live().map(|rs| (rs.mapped - rs.lineage.inherited) * BLOCK).sum(),
            log_bytes: live().map(|rs| rs.log_only * BLOCK).sum(),
            log_entries: live().map(|rs| rs.log.len() as u64).sum(),
            snapshot_bytes: live().map(|rs| rs.lineage.held * BLOCK).sum(),
            deleted_bytes: core.alloc.used().saturating_sub(known) * BLOCK,
            is_filling,
            read_only,
            metadata_bytes: core.space.meta.usable,
            metadata_used_bytes: core.space.meta.stored,
            discarded_bytes: self.discarded.load(Ordering::Relaxed),
            journal_bytes: journal * BLOCK,
            journal_used_bytes: journal_used * BLOCK,
            payload_bytes_written: sum(Purpose::Payload),
            journal_bytes_written: sum(Purpose::Journal),
            checkpoint_bytes_written: sum(Purpose::Checkpoint),
            prepare_bytes_written: sum(Purpose::Prepare),
            superblock_bytes_written: sum(Purpose::Superblock),
            device_flushes: devices.iter().map(|d| d.flushes).sum(),
            mended_blocks: self.mended.load(Ordering::Relaxed),
            batches: core.batches,
            records: core.records,
            checkpoints: core.checkpoint.count,
            map_bytes: core.leaves * size_of::<crate::format::leaf::Leaf>() as u64,
            devices,
        }
    }

    /// Before closing: writes what is queued, checkpoints, marks the superblocks clean.
    fn finish(&self) -> Result<()> {
        self.core().check()?;
        self.save_scrub(true)?;
        let (tx, rx) = std::sync::mpsc::channel();
        // The last record in the queue: when it is durable, everything before it is.
        {
            let mut core = self.core();
            core.draining = true;
            core.push_barrier(Box::new(move |result| {
                let _ = tx.send(result);
            }));
        }
        self.drive()?;
        rx.recv().map_err(|_| PoolError::Closed)??;
        self.run_checkpoint()?;
        for supers in self.supers.iter() {
            supers.update(|sb| sb.clean = true)?;
        }
        crate::recover::settle_supers(&self.supers.iter().cloned().collect::<Vec<_>>())
    }
}
