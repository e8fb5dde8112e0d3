//! Evens out the pools: starts the moves that [`ballast_planner::balance`] proposes, and spreads the
//! leaders. The repair loop carries a move out.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ballast_api::control::{PoolStatus, RemoveLearnerRequest, TransferLeadershipRequest};
use ballast_api::{PoolId, VolumeId};
use ballast_planner::balance::next_move;
use ballast_planner::internal::space;
use ballast_planner::layout::{self, Availability, Layout, Mobility};
use ballast_planner::leader::{self, Site};
use ballast_planner::moves::{History, Progress};

use super::error::VolumeError;
use super::model::{Member, Table, Volume};
use super::reconcile::PoolScan;
use super::repair_plan::{Change, Decision, Observed};
use super::{Cluster, Scans};
use crate::backups;
use crate::report::RepairProgress;

/// At most one move or leadership transfer starts per interval.
const INTERVAL: Duration = Duration::from_secs(2);
/// The interval while there is nothing to do.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// A volume's leader is moved at most once in this time.
const TRANSFER_PAUSE: Duration = Duration::from_secs(10 * 60);

/// Never returns.
pub(crate) async fn rebalance_loop(cluster: Arc<Cluster>) {
    let threshold_percent = cluster.threshold_percent;
    let mut rebalancer = Rebalancer { threshold_percent, histories: HashMap::new(), transfers: HashMap::new() };
    loop {
        let is_busy = rebalancer.step(&cluster).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "rebalancing failed; it will be retried");
            false
        });
        tokio::time::sleep(if is_busy { INTERVAL } else { IDLE_INTERVAL }).await;
    }
}

struct Rebalancer {
    threshold_percent: u64,
    histories: HashMap<VolumeId, History>,
    /// The last leadership transfer of each volume, for [`TRANSFER_PAUSE`].
    transfers: HashMap<VolumeId, Instant>,
}

impl Rebalancer {
    /// Returns whether there may be more to do soon.
    async fn step(&mut self, cluster: &Cluster) -> Result<bool, VolumeError> {
        // Without the change lock, so that a pool that hangs delays no command.
        let (scans, table, now) = (cluster.scan().await, cluster.table(), Instant::now());
        self.histories.retain(|id, _| table.volumes.contains_key(id));
        self.transfers.retain(|_, at| now < *at + TRANSFER_PAUSE);
        let volumes: Vec<Observed<'_>> = table.served().filter_map(|volume| Observed::new(volume, &scans)).collect();
        let is_done = |observed: &Observed<'_>| {
            observed.volume.repair.moving.is_none()
                && !observed.has_leaving_stray()
                && matches!(
                    observed.decide(&table, cluster.threshold_percent),
                    Decision::Report(RepairProgress::Done { .. })
                )
        };
        let steady: BTreeSet<VolumeId> = volumes.iter().filter(|v| is_done(v)).map(|v| v.volume.id).collect();
        for volume in table.served() {
            self.histories.entry(volume.id).or_default().record_steady(now, steady.contains(&volume.id));
        }
        // All pools share one machine, so there is one move at a time, and none beside a repair.
        if let Some(observed) = volumes.iter().find(|observed| observed.volume.repair.moving.is_some()) {
            return self.follow(cluster, observed, &table).await.map(|()| true);
        }
        if steady.len() < table.served().count() || scans.len() < cluster.pools().count() {
            return Ok(false);
        }
        let Some(found) = next_move(&self.layout(&volumes, &scans, &table, now)) else {
            return self.spread_leaders(cluster, &volumes, &scans, &table).await;
        };
        let observed = &volumes[found.volume];
        if cluster.is_being_copied(&observed.volume) {
            // Other volumes get their turn.
            self.histories.entry(observed.volume.id).or_default().record_steady(now, false);
            return Ok(true);
        }
        let started = cluster.start_move(&observed.volume, scans[found.from].0.pool, scans[found.to].0.pool).await;
        started.inspect_err(|_| self.histories.entry(observed.volume.id).or_default().record_failure(now))?;
        Ok(true)
    }

    /// Clears the record of a move that is over, and abandons one that has failed.
    async fn follow(&mut self, cluster: &Cluster, observed: &Observed<'_>, table: &Table) -> Result<(), VolumeError> {
        let Some((moving, progress)) = observed.moving(table) else { return Ok(()) };
        let history = self.histories.entry(observed.volume.id).or_default();
        let progress = history.record_progress(Instant::now(), progress);
        if matches!(progress, Progress::Running | Progress::Stuck) {
            return Ok(());
        }
        let _change = cluster.changes.lock().await;
        if progress == Progress::Failed {
            // The leader refuses this if the destination votes by now.
            let (volume, pool) = (observed.volume.id.to_bytes(), observed.leader_pool.to_bytes());
            let request = RemoveLearnerRequest { volume, pool, replica: moving.to };
            cluster.node_of(observed.leader_pool)?.rpc.remove_learner(request).await?;
        }
        if !observed.leader.members.iter().any(|member| member.replica == moving.to && member.voter) {
            tracing::warn!(volume = %observed.volume.name, "a move was abandoned");
            history.record_failure(Instant::now());
        }
        let mut volume = cluster.ready_volume(&observed.volume.name)?;
        volume.repair.moving = None;
        Ok(cluster.save(volume).await?)
    }

    /// Pools and volumes keep their order.
    fn layout(&self, volumes: &[Observed<'_>], scans: &Scans, table: &Table, now: Instant) -> Layout {
        let pool = |(scan, status): &(PoolScan, PoolStatus)| {
            let mut pool = space::describe(status, self.threshold_percent);
            if table.is_draining(scan.pool) {
                pool.availability = Availability::Closed;
            }
            pool
        };
        let all_replicas = || scans.iter().flat_map(|(_, status)| &status.replicas);
        let clones = all_replicas().filter_map(|replica| Some([&replica.volume, &replica.origin.as_ref()?.volume]));
        let sharing: BTreeSet<_> = clones.flatten().collect();
        let volume = |observed: &Observed<'_>| {
            let mut volume = layout::Volume::default();
            for member in &observed.volume.members {
                let pools = if member.replica.is_witness() { &mut volume.excluded } else { &mut volume.replicas };
                pools.extend(scans.iter().position(|(scan, _)| scan.pool == member.pool));
            }
            volume.data_bytes = space::copy_bytes(observed.leader);
            if self.may_rebalance(&observed.volume, now) && !sharing.contains(&observed.leader.volume) {
                volume.mobility = Mobility::Free;
            }
            volume
        };
        Layout::new(scans.iter().map(pool).collect(), volumes.iter().map(volume).collect())
    }

    fn may_rebalance(&self, volume: &Volume, now: Instant) -> bool {
        self.histories.get(&volume.id).is_some_and(|history| history.may_rebalance(now))
    }

    /// Returns whether it moved a leader.
    async fn spread_leaders(
        &mut self,
        cluster: &Cluster,
        volumes: &[Observed<'_>],
        scans: &Scans,
        table: &Table,
    ) -> Result<bool, VolumeError> {
        let leaders = |name: &str| {
            let pool = scans.iter().filter(|(scan, _)| table.pool_name(scan.pool) == name);
            pool.flat_map(|(_, status)| &status.replicas).filter(|replica| replica.is_leader()).count()
        };
        let now = Instant::now();
        let successor = |observed: &Observed<'_>| {
            let may_move =
                self.may_rebalance(&observed.volume, now) && !self.transfers.contains_key(&observed.volume.id);
            let view = may_move.then(|| observed.view(table))?;
            let site = |_: &str| Some(Site::new(String::new(), false));
            leader::balanced_successor(&view, None, false, site, leaders).map(|replica| replica.id)
        };
        let Some((observed, replica)) = volumes.iter().find_map(|found| Some((found, successor(found)?))) else {
            return Ok(false);
        };
        self.transfers.insert(observed.volume.id, now);
        let _change = cluster.changes.lock().await;
        let (volume, pool) = (observed.volume.id.to_bytes(), observed.leader_pool.to_bytes());
        let request = TransferLeadershipRequest { volume, pool, replica };
        cluster.node_of(observed.leader_pool)?.rpc.transfer_leadership(request).await?;
        tracing::info!(volume = %observed.volume.name, replica, "moved the leader to a pool that leads fewer volumes");
        Ok(true)
    }
}

impl Cluster {
    /// Whether a backup or restore may be in progress. It knows only the pools that it started with,
    /// so no replica may move. A follower or a shipper restarts by itself.
    fn is_being_copied(&self, volume: &Volume) -> bool {
        let is_restoring = self.is_restoring(volume.id) && !backups::is_standby(&self.dir, volume.id);
        is_restoring || !matches!(backups::try_lock(&self.dir, &volume.name), Ok(Some(_)))
    }

    /// Records the move and adds its destination, unless the volume has changed since it was `seen`.
    async fn start_move(&self, seen: &Volume, from: PoolId, to: PoolId) -> Result<(), VolumeError> {
        let _change = self.changes.lock().await;
        let (volume, scans) = (self.ready_volume(&seen.name)?, self.scan().await);
        let Some(mut observed) = Observed::new(&volume, &scans).filter(|now| now.volume == *seen) else {
            return Ok(());
        };
        let Some(source) = seen.members.iter().find(|member| member.pool == from) else { return Ok(()) };
        let destination = Member { replica: observed.unused_id(), pool: to };
        observed.volume.repair.wanted = Some(observed.wanted());
        observed.volume.repair.moving = Some((source.replica, destination.replica));
        self.save(observed.volume.clone()).await?;
        self.apply(&observed, Change::Add(destination)).await?;
        let table = self.table();
        let (from, to) = (table.pool_name(from), table.pool_name(to));
        tracing::info!(volume = %seen.name, from, to, "moving a replica to even out the pools");
        self.repairs.notify_one();
        Ok(())
    }
}
