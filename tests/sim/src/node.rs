//! A pool process on a simulated disk.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ballast_api::control::pool_control_server::PoolControl as _;
use ballast_api::control::{Empty, ReplicaStatus};
use ballast_api::{Lba, PoolId, SnapshotId, VolumeId};
use ballast_pool::internal::Opener;
use ballast_pool::sim::SimDisks;
use ballast_pool::{DiskLatency, OpenOptions, Pool, PoolConfig, Relocation, Replica, Stamp};
use ballast_replica::members::Members;
use ballast_replica::peer::directory::Directory;
use ballast_replica::serve::{framed, router};
use ballast_replica::service::control::ControlService;
use ballast_rpc::Endpoint;
use ballast_rpc::framed::Handler;
use ballast_test_support::Rng;
use futures_util::FutureExt as _;
use tokio::io::DuplexStream;
use tokio::sync::{mpsc, watch};
use tonic::{Request, Response, Status};

use crate::host::Host;
use crate::{block, client};

/// Blocks that all pools of this seed have relocated.
pub(crate) static RELOCATED: AtomicU64 = AtomicU64::new(0);

const FAST: Duration = Duration::from_micros(300);

pub(crate) struct Node {
    pub id: PoolId,
    pub disks: SimDisks,
    pub process: Option<Process>,
    /// The journal writer makes no progress by itself before this time.
    pub stalled_until: u64,
    /// The milliseconds that a slow disk takes for each batch; otherwise 0.
    pub batch_millis: u64,
    pub is_full: bool,
    /// The process cannot read any of the clients' blocks. No stored byte changes.
    pub has_read_errors: bool,
    /// The next process continues this opening, as if its memory had been restored.
    pub restored_opening: Option<u64>,
    /// What the control plane has stored. The next process compares itself with it.
    pub stored_stamp: Option<Stamp>,
    /// Its pool may refuse to open, because a drill has damaged it. This is the last refusal.
    pub refusal: Option<Option<String>>,
    /// It neither seals its journal nor takes checkpoints by itself.
    pub is_lazy: bool,
    cache: u64,
    /// When the last batch was written.
    written_at: u64,
    /// The first disk event whose effects nobody has seen yet.
    unseen: usize,
}

pub(crate) struct Process {
    pub host: Host,
    pub pool: Pool,
    is_full: bool,
    /// Copies that are not mapped yet. Any number of steps may run meanwhile.
    relocation: Option<Relocation>,
    control: Arc<ControlService>,
    members: Weak<Members>,
}

/// Now and then starts to relocate a part of a volume, or finishes that.
fn relocate(pool: &Pool, relocation: &mut Option<Relocation>, millis: u64, random: &mut Rng) {
    if random.below(40) >= millis {
        return;
    }
    // Errors are expected: the replica may have been deleted or rebuilt meanwhile.
    if let Some(started) = relocation.take() {
        RELOCATED.fetch_add(started.finish().unwrap_or(0), Ordering::Relaxed);
    } else if let volumes @ [_, ..] = &pool.replicas()[..] {
        let replica = pool.replica(volumes[random.below(volumes.len() as u64) as usize]).unwrap();
        let blocks: Vec<u64> = client::blocks().collect();
        *relocation = replica.begin_relocation(Lba(blocks[random.below(blocks.len() as u64) as usize])).ok().flatten();
    }
}

impl Process {
    /// Maps the copies of a relocation in flight. Returns their number.
    pub(crate) fn finish_relocation(&mut self) -> u64 {
        self.relocation.take().and_then(|started| started.finish().ok()).unwrap_or(0)
    }
}

impl Node {
    pub(crate) fn new(cache: u64) -> Self {
        let disks = SimDisks::new(&[48 << 20]);
        let config = PoolConfig {
            name: "sim".to_owned(),
            journal_bytes: Some(512 << 10),
            meta_bytes: Some(8 << 20),
            ..PoolConfig::default()
        };
        let id = Pool::create_on(&disks.devices(), &config).unwrap();
        Self {
            id,
            disks,
            process: None,
            stalled_until: 0,
            batch_millis: 0,
            is_full: false,
            has_read_errors: false,
            restored_opening: None,
            stored_stamp: None,
            refusal: None,
            is_lazy: false,
            cache,
            written_at: 0,
            unseen: 0,
        }
    }

    pub(crate) fn start(
        &mut self,
        peers: Vec<(PoolId, Endpoint)>,
        incoming: mpsc::UnboundedReceiver<DuplexStream>,
        random: &mut Rng,
    ) {
        self.disks.record();
        let options = OpenOptions {
            manual: true,
            cache: self.cache,
            tail_memory: 16 << 10,
            map_memory: 0,
            ..OpenOptions::default()
        };
        let pool = match (Opener::WITH_PEERS.open_on(self.disks.devices(), options), &mut self.refusal) {
            (Err(error), Some(refusal)) => return *refusal = Some(error.to_string()),
            (opened, _) => opened.unwrap(),
        };
        let was_restored =
            self.stored_stamp.is_some_and(|it| pool.check_stored_stamp(it).now_or_never().unwrap().unwrap());
        if let Some(opening) = self.restored_opening.take() {
            pool.resume_opening(opening);
        }
        // Logs of a few entries make rebuilds common, and a low rate lets faults interrupt them.
        pool.set_log_memory(2000 << random.below(4));
        pool.set_rebuild_rate((32 << 10) << random.below(4));
        let (host, directory) = (Host::new(), Directory::new(self.id));
        directory.set(peers);
        let members = host.runtime.block_on(Members::start(pool.clone(), directory));
        if was_restored {
            host.inspect(|| members.note_reversion());
        }
        assert_eq!(members.failed(), [], "a replica does not start");
        let control = Arc::new(ControlService::new(String::new(), members.clone()));
        let weak = Arc::downgrade(&members);
        // One node in four refuses framed streams, as an older release does.
        let is_older = self.id.as_bytes()[0].is_multiple_of(4);
        host.runtime.spawn(async move {
            let (_stop, stopped) = watch::channel(false);
            let framed: Handler = if is_older { Arc::new(drop) } else { framed(&members, stopped.clone()) };
            tokio::join!(
                ballast_rpc::sim::serve_with(router(&members, String::new(), stopped), framed, incoming),
                members.keep_running()
            )
        });
        self.process = Some(Process { host, pool, is_full: false, relocation: None, control, members: weak });
    }

    /// Runs the process, and the work of the pool's threads.
    pub(crate) fn run(&mut self, now: u64, millis: u64, random: &mut Rng) {
        self.unseen = self.disks.events();
        // Only the process gets read errors, not the simulator's checks.
        self.disks.set_read_errors(self.has_read_errors.then_some(|page| block::address(page).is_some()));
        self.run_process(now, millis, random);
        self.disks.set_read_errors(None);
    }

    fn run_process(&mut self, now: u64, millis: u64, random: &mut Rng) {
        let Some(Process { host, pool, is_full, relocation, .. }) = &mut self.process else { return };
        if std::mem::replace(is_full, self.is_full) != self.is_full {
            pool.simulate_full(self.is_full);
        }
        let is_stalled = now < self.stalled_until;
        let latency = Duration::from_millis(if is_stalled { now - self.written_at } else { self.batch_millis });
        pool.simulate_disk(DiskLatency::new(Some(latency.max(FAST)), Some(FAST)), is_stalled || self.batch_millis > 0);
        let is_due = !is_stalled && now >= self.written_at + self.batch_millis;
        if !(host.run(now, millis) && is_due && random.below(4) > 0) {
            return;
        }
        self.written_at = now;
        if random.below(8) == 0 {
            pool.rewind_allocator();
        }
        if self.is_lazy {
            pool.write_batch().unwrap();
            return;
        }
        if !pool.write_batch().unwrap() && random.below(1000) < millis {
            pool.seal_journal().unwrap();
        }
        relocate(pool, relocation, millis, &mut Rng::new(now << 8 | u64::from(self.id.as_bytes()[1])));
        if random.below(100) < millis.max(self.batch_millis) {
            pool.store_stamps().unwrap();
        }
        if random.below(if pool.wants_checkpoint() { 300 } else { 1200 }) < millis.max(self.batch_millis) {
            pool.simulate_disk(pool.latency(), false);
            pool.checkpoint().now_or_never().unwrap().unwrap();
        }
    }

    /// Cuts the power at some point of the last run. Unflushed writes are lost, reordered or torn.
    pub(crate) fn crash(&mut self, random: &mut Rng) {
        let point = self.unseen + random.below((self.disks.events() - self.unseen) as u64 + 1) as usize;
        self.disks.clone().crashes(|at| at == point, |choices| random.below(choices), |_, disks| self.disks = disks);
        self.process = None;
    }

    /// Cuts the power after the last run, so that everything that was flushed survives.
    pub(crate) fn switch_off(&mut self) {
        (self.disks, self.process) = (self.disks.copy_with_bad_sectors(), None);
    }

    pub(crate) fn store(&self, volume: VolumeId) -> Option<Replica> {
        self.process.as_ref()?.pool.replica(volume).ok()
    }

    /// The id under which the pool has a snapshot.
    pub(crate) fn stored_id(&self, volume: VolumeId, snapshot: SnapshotId) -> SnapshotId {
        let member = self.process.as_ref().and_then(|process| process.members.upgrade()?.get(volume));
        member.map_or(snapshot, |member| member.view().stored_id(snapshot))
    }

    pub(crate) fn is_quiet(&self, volume: VolumeId) -> bool {
        let member = self.process.as_ref().and_then(|process| process.members.upgrade()?.get(volume));
        member.is_some_and(|member| member.is_quiet())
    }

    pub(crate) fn status(&self, volume: VolumeId) -> Option<ReplicaStatus> {
        let process = self.process.as_ref()?;
        let status = process.host.inspect(|| process.control.status(Request::new(Empty {})).now_or_never());
        let replicas = status?.ok()?.into_inner().replicas;
        replicas.into_iter().find(|replica| replica.volume == volume.to_bytes())
    }

    /// Starts a control call. Its caller learns the outcome from the status.
    pub(crate) fn call<F, T: Send + 'static>(&self, call: impl FnOnce(Arc<ControlService>) -> F)
    where
        F: Future<Output = Result<Response<T>, Status>> + Send + 'static,
    {
        if let Some(process) = &self.process {
            process.host.runtime.spawn(call(process.control.clone()).boxed());
        }
    }
}
