//! `ballast.control.v1.StandbySnapshots`: lets a process with a volume's target certificate manage the snapshots of
//! a standby or a continuous backup. No call can delete a user's snapshot or rewind history.

use std::sync::Arc;

use ballast_api::control::snapshot_request::Action;
use ballast_api::control::standby_snapshots_server::StandbySnapshots;
use ballast_api::control::{
    Empty, PauseRequest, RecordedPoint, SnapshotRequest, SnapshotStatus, StandbyView, StandbyViewRequest,
    TakePausedRequest,
};
use ballast_api::standby::{MAX_POINTS, MAX_SNAPSHOTS, STATE_MARKER, is_internal};
use ballast_api::{BlockCount, SnapshotId, VolumeId};
use ballast_rpc::tls::{Caller, Role};
use tonic::{Request, Response, Status};

use super::data::check_target;
use super::{group_snapshot, snapshots};
use crate::group::member::Member;
use crate::group::members::Members;
use crate::group::rewind::history;
use crate::group::shipping::has_full_pool;
use crate::model::codec::log_id_of;
use crate::model::rewind::expiry::Rebuild;
use crate::model::rewind::point::Point;
use crate::model::types::generation;

/// The largest request, in bytes.
pub(super) const MAX_REQUEST: usize = 4 << 10;

pub(super) struct StandbyService(pub(super) Arc<Members>);

impl StandbyService {
    fn member(&self, caller: &Caller, volume: &[u8]) -> Result<Arc<Member>, Status> {
        caller.require(Role::Control).or_else(|_| check_target(caller, volume))?;
        let volume = VolumeId::from_slice(volume).map_err(|error| Status::invalid_argument(error.to_string()))?;
        self.0.get(volume).ok_or_else(|| Status::unavailable("this pool holds no replica of the volume"))
    }
}

fn foreign() -> Status {
    Status::permission_denied("this would change a user's snapshot or the rewind history")
}

fn check_take(member: &Member, name: &str) -> Result<(), Status> {
    if !is_internal(name) {
        return Err(foreign());
    }
    if member.view().snapshots().iter().filter(|note| is_internal(&note.name)).count() >= MAX_SNAPSHOTS {
        return Err(Status::resource_exhausted(format!("the volume has {MAX_SNAPSHOTS} internal snapshots")));
    }
    Ok(())
}

/// A rollback deletes all that is newer than its snapshot.
fn check_rollback(member: &Member, id: SnapshotId) -> Result<(), Status> {
    if !member.view().target_state().starts_with(STATE_MARKER) {
        return Err(Status::permission_denied("the volume is not a standby"));
    }
    let (notes, held) = (member.view().snapshots(), member.store().snapshots());
    let has_users = notes.iter().skip_while(|note| note.id != id).any(|note| !is_internal(&note.name));
    let mut points = held.iter().skip_while(|info| info.id != id).filter_map(|info| Point::of(info.id));
    if has_users || points.any(|point| point.span > 0) {
        return Err(foreign());
    }
    Ok(())
}

fn points_between(member: &Member, after: SnapshotId, before: SnapshotId) -> Result<Vec<RecordedPoint>, Status> {
    let Some(history) = history(member) else { return Ok(Vec::new()) };
    let held = member.store().snapshots();
    let position = |id| {
        let at = held.iter().position(|info| info.id == id);
        at.ok_or_else(|| Status::unavailable(format!("this pool does not have snapshot {id}")))
    };
    let between = held.get(position(after)?..position(before)?).unwrap_or_default();
    let recorded = between[between.len().saturating_sub(MAX_POINTS)..].iter().filter_map(|info| {
        let point = Point::of(info.id).filter(|point| history.find(point.second.into()) == Some(*point))?;
        let mut recorded = RecordedPoint::default();
        recorded.snapshot = info.id.to_bytes();
        recorded.first_s = point.seconds().start;
        recorded.last_s = point.second.into();
        recorded.blocks = info.blocks.0;
        Some(recorded)
    });
    Ok(recorded.collect())
}

/// A rollback or a salvage may have deleted the snapshots that followed an older one.
fn continuous_snapshots(member: &Member, listed: &[SnapshotStatus]) -> u32 {
    let (held, rolled_back_at) = (member.store().snapshots(), member.store().rolled_back_at());
    let is_continuous = |snapshot: &&SnapshotStatus| {
        held.iter().rfind(|info| info.id.to_bytes() == snapshot.snapshot).is_some_and(|info| {
            info.mark.index > rolled_back_at && generation(log_id_of(&info.mark).leader_id.term) == member.generation()
        })
    };
    listed.iter().rev().take_while(is_continuous).count() as u32
}

#[tonic::async_trait]
impl StandbySnapshots for StandbyService {
    async fn view(&self, request: Request<StandbyViewRequest>) -> Result<Response<StandbyView>, Status> {
        let member = self.member(&Caller::of(&request), &request.get_ref().volume)?;
        let request = request.into_inner();
        snapshots::lead(&member).await?;
        let (state, rebuild) = (member.view().target_state(), member.transfers().rebuild_state());
        let mut view = StandbyView::default();
        view.incomplete = member.view().is_incomplete();
        view.epoch = member.view().epoch().0;
        view.blocks = member.blocks().0;
        let usage = member.store().usage();
        view.mapped_blocks = usage.mapped;
        view.snapshot_bytes = BlockCount(usage.snapshots).bytes();
        view.has_full_pool = has_full_pool(&member);
        view.window_s = member.view().policy().map_or(0, |policy| policy.window);
        view.rebuilding = rebuild != Rebuild::None;
        view.rebuild_outrun = rebuild == Rebuild::Outrun;
        view.snapshots = snapshots::list(&member, usize::MAX);
        view.snapshots.retain(|snapshot| is_internal(&snapshot.name));
        view.continuous_snapshots = continuous_snapshots(&member, &view.snapshots);
        let lost = member.damaged_ranges().0.into_iter().filter(|range| range.snapshot.is_empty());
        view.lost_blocks = lost.map(|range| range.blocks).sum();
        if state.starts_with(STATE_MARKER) {
            view.standby_state = state;
        }
        if !request.points_after.is_empty() {
            let (after, before) = (snapshots::id(&request.points_after)?, snapshots::id(&request.points_before)?);
            view.points = points_between(&member, after, before)?;
        }
        Ok(Response::new(view))
    }

    async fn change_snapshot(&self, request: Request<SnapshotRequest>) -> Result<Response<Empty>, Status> {
        let member = self.member(&Caller::of(&request), &request.get_ref().volume)?;
        let request = request.into_inner();
        snapshots::lead(&member).await?;
        let id = snapshots::id(&request.snapshot)?;
        match (request.action(), member.view().snapshots().into_iter().find(|note| note.id == id)) {
            (_, Some(note)) if !is_internal(&note.name) => return Err(foreign()),
            (Action::Take, None) => check_take(&member, &request.name)?,
            // It could be the id of a user's snapshot that is in flight.
            (Action::Delete, None) => return Ok(Response::new(Empty {})),
            (Action::Rollback, _) => check_rollback(&member, id)?,
            _ => {}
        }
        snapshots::change(&member, &request).await?;
        Ok(Response::new(Empty {}))
    }

    async fn pause_writes(&self, request: Request<PauseRequest>) -> Result<Response<Empty>, Status> {
        let member = self.member(&Caller::of(&request), &request.get_ref().volume)?;
        group_snapshot::pause(&member, &request.into_inner()).await?;
        Ok(Response::new(Empty {}))
    }

    async fn take_paused(&self, request: Request<TakePausedRequest>) -> Result<Response<Empty>, Status> {
        let member = self.member(&Caller::of(&request), &request.get_ref().volume)?;
        check_take(&member, &request.get_ref().name)?;
        group_snapshot::take(&member, request.into_inner()).await?;
        Ok(Response::new(Empty {}))
    }

    async fn resume_writes(&self, request: Request<PauseRequest>) -> Result<Response<Empty>, Status> {
        let member = self.member(&Caller::of(&request), &request.get_ref().volume)?;
        group_snapshot::resume(&member, &request.into_inner()).await?;
        Ok(Response::new(Empty {}))
    }
}
