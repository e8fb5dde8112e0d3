//! Tests of the state machine, driven by scripted events.

use std::time::{Duration, Instant};

use ballast_api::replica::failure::Code;
use ballast_api::replica::volume_request::Op as WireOp;
use ballast_api::replica::volume_response::Result as WireResult;
use ballast_api::replica::{Done, Failure, Opened, VolumeRequest, VolumeResponse};
use ballast_api::{PoolId, TargetId, VolumeId};
use bytes::Bytes;

use super::{Action, Core, LEAD_TIMEOUT, OPEN_TIMEOUT, Op, STALL_TIMEOUT, STALL_TIMEOUT_MAX};
use crate::block_device::DeviceError;

type Actions = Vec<Action<u32>>;

struct Fixture {
    core: Core<u32>,
    pools: Vec<PoolId>,
    now: Instant,
}

fn fixture() -> Fixture {
    let pools: Vec<_> = (0..3).map(|_| PoolId::random()).collect();
    let core = Core::new(VolumeId::random(), TargetId::random(), pools.clone(), Duration::from_secs(100));
    Fixture { core, pools, now: Instant::now() }
}

fn sent(actions: &Actions) -> Vec<&VolumeRequest> {
    actions.iter().filter_map(|a| if let Action::Send(request) = a { Some(request) } else { None }).collect()
}

fn connects(actions: &Actions) -> Vec<PoolId> {
    actions.iter().filter_map(|a| if let Action::Connect { pool, .. } = a { Some(*pool) } else { None }).collect()
}

fn open_request(action: Action<u32>) -> (u64, bool) {
    match action {
        Action::Send(VolumeRequest { id, op: Some(WireOp::Open(open)) }) => (id, open.take_over),
        other => panic!("not an open: {other:?}"),
    }
}

fn failure(id: u64, code: Code, leader: Option<PoolId>) -> VolumeResponse {
    let leader_pool = leader.map(|pool| pool.to_bytes()).unwrap_or_default();
    let failure = Failure { code: code.into(), leader_pool, ..Failure::default() };
    VolumeResponse { id, result: Some(WireResult::Failure(failure)) }
}

/// A rejection with a hint that `leader` listens at `endpoint`.
fn not_leader(id: u64, leader: PoolId, endpoint: &str) -> VolumeResponse {
    let failure = Failure {
        code: Code::NotLeader.into(),
        leader_pool: leader.to_bytes(),
        leader_endpoint: endpoint.to_owned(),
        ..Failure::default()
    };
    VolumeResponse { id, result: Some(WireResult::Failure(failure)) }
}

fn write(lba: u64) -> Op {
    Op::Write { lba, crcs: vec![0], payload: vec![0; 4096].into() }
}

/// The state saved by earlier targets, as reported by the leader.
const SAVED_STATE: Bytes = Bytes::from_static(b"reservations");

impl Fixture {
    fn online(&mut self, epoch: u64) -> Actions {
        let (id, _) = open_request(self.core.on_connected());
        let opened = WireResult::Opened(Opened { epoch, blocks: 10, state: SAVED_STATE });
        self.core.on_response(self.now, VolumeResponse { id, result: Some(opened) }).into_vec()
    }

    fn submit(&mut self, op: Op, ticket: u32) -> Actions {
        self.core.submit(self.now, op, ticket).into_iter().collect()
    }
}

fn epoch_of(request: &VolumeRequest) -> u64 {
    match request.op.as_ref() {
        Some(WireOp::Write(write)) => write.epoch,
        Some(WireOp::Read(read)) => read.epoch,
        Some(WireOp::Unmap(unmap)) => unmap.epoch,
        Some(WireOp::SaveState(save)) => save.epoch,
        other => panic!("no epoch in {other:?}"),
    }
}

#[test]
fn operations_wait_for_the_leader_and_are_sent_in_order() {
    let mut f = fixture();
    let start = f.core.start(f.now);
    assert_eq!(connects(&start), [f.pools[0]]);
    assert!(f.submit(write(1), 1).is_empty());
    assert!(f.submit(write(2), 2).is_empty());
    f.now += Duration::from_secs(1);
    let actions = f.online(7);
    let requests = sent(&actions);
    assert_eq!(requests.iter().map(|r| epoch_of(r)).collect::<Vec<_>>(), [7, 7]);
    assert!(requests[0].id < requests[1].id);
    let id = requests[0].id;
    let opened = f.now;
    f.now += Duration::from_secs(1);
    let done = f.core.on_response(f.now, VolumeResponse { id, result: Some(WireResult::Done(Done {})) }).into_vec();
    assert!(
        matches!(done[..], [Action::Complete(1, Ok(_), Some(sent))] if sent == opened),
        "the send time must be that of the open, not of the submission"
    );
    // A duplicate response is ignored.
    assert!(f.core.on_response(f.now, VolumeResponse { id, result: Some(WireResult::Done(Done {})) }).is_empty());
}

#[test]
fn lost_stream_resends_operations_under_a_new_epoch() {
    let mut f = fixture();
    f.core.start(f.now);
    assert!(open_request(f.core.on_connected()).1, "the first open takes over");
    f.online(1);
    f.submit(write(5), 1);
    let actions = f.core.on_disconnected(f.now);
    assert_eq!(connects(&actions), [f.pools[1]]);
    let (_, take_over) = open_request(f.core.on_connected());
    assert!(!take_over, "a reconnect must not take the volume back from a newer target");
    let actions = f.online(2);
    assert_eq!(sent(&actions).iter().map(|r| epoch_of(r)).collect::<Vec<_>>(), [2]);
}

#[test]
fn leader_hint_selects_the_next_candidate() {
    let mut f = fixture();
    f.core.start(f.now);
    let (id, _) = open_request(f.core.on_connected());
    let actions = f.core.on_response(f.now, failure(id, Code::NotLeader, Some(f.pools[2]))).into_vec();
    assert_eq!(connects(&actions), [f.pools[2]]);
    // Following a hint to the replica that has just rejected the request would loop.
    let (id, _) = open_request(f.core.on_connected());
    let actions = f.core.on_response(f.now, failure(id, Code::NotLeader, Some(f.pools[2]))).into_vec();
    assert_eq!(connects(&actions), [f.pools[1]]);
}

/// Counts connection attempts until the client tries `goal`. `hint_from` returns each replica's
/// hint, or `None` if the replica is unreachable.
fn attempts_until(
    f: &mut Fixture,
    goal: PoolId,
    hint_from: impl Fn(PoolId) -> Option<(PoolId, &'static str)>,
) -> usize {
    let mut actions = f.core.start(f.now);
    for attempt in 0..100 {
        let [Action::Connect { pool, pause, .. }] = actions[..] else {
            panic!("expected one connection attempt: {actions:?}")
        };
        assert!(attempt == 0 || !pause.is_zero(), "retries must be delayed");
        if pool == goal {
            return attempt;
        }
        let (id, _) = open_request(f.core.on_connected());
        actions = match hint_from(pool) {
            Some((leader, endpoint)) => f.core.on_response(f.now, not_leader(id, leader, endpoint)).into_vec(),
            None => f.core.on_disconnected(f.now),
        };
    }
    panic!("the replica was never tried");
}

#[test]
fn stale_leader_hints_do_not_starve_other_replicas() {
    // Two replicas hint at each other.
    let mut f = fixture();
    let [x, y, z] = f.pools[..] else { panic!() };
    let attempts = attempts_until(&mut f, z, |pool| Some((if pool == x { y } else { x }, "")));
    assert!(attempts < 10, "{attempts}");
    // Three replicas hint in a cycle, and the goal is last in the list.
    let w = PoolId::random();
    for pools in [vec![x, y, z, w], vec![y, z, x, w], vec![z, y, x, w]] {
        f.core = Core::new(VolumeId::random(), TargetId::random(), pools, Duration::from_secs(100));
        let attempts = attempts_until(&mut f, w, |pool| {
            Some((
                if pool == x {
                    y
                } else if pool == y {
                    z
                } else {
                    x
                },
                "",
            ))
        });
        assert!(attempts < 20, "{attempts}");
    }
}

#[test]
fn reconnect_resends_a_pending_save_and_ignores_the_stored_state() {
    let mut f = fixture();
    f.core.start(f.now);
    assert!(
        matches!(&f.online(1)[..], [Action::Capacity(ballast_api::BlockCount(10)), Action::SavedState(state)] if *state == SAVED_STATE)
    );
    f.submit(Op::SaveState(Bytes::from_static(b"new")), 1);
    f.core.on_disconnected(f.now);
    // The state that the leader reports on a reconnect may predate the save.
    let resent = f.online(2);
    let requests = sent(&resent);
    assert_eq!((resent.len(), requests.len(), epoch_of(requests[0])), (2, 1, 2));
    let id = requests[0].id;
    let done = f.core.on_response(f.now, VolumeResponse { id, result: Some(WireResult::Done(Done {})) }).into_vec();
    assert!(matches!(done[..], [Action::Complete(1, Ok(_), Some(_))]));
}

#[test]
fn unlisted_leader_is_reached_at_its_hinted_endpoint() {
    let mut f = fixture();
    let unlisted = PoolId::random();
    let (first, last) = (f.pools[0], f.pools[2]);
    // Only the last listed replica responds.
    attempts_until(&mut f, unlisted, |pool| (pool == last).then_some((unlisted, "10.0.0.9:7000")));
    assert!(sent(&f.online(3)).is_empty());
    assert_eq!(f.core.leader(), Some(unlisted));
    // A new list does not affect an established stream.
    f.core.set_replicas(vec![first]);
    assert_eq!(f.core.leader(), Some(unlisted));
    assert_eq!(connects(&f.core.on_disconnected(f.now)), [first], "a reconnect uses the new list");
}

#[test]
fn unreachable_hinted_leader_does_not_stall_the_search() {
    let mut f = fixture();
    let (unlisted, last) = (PoolId::random(), f.pools[2]);
    // The hints have no endpoint, so the client cycles through the list.
    let attempts = attempts_until(&mut f, last, |_| Some((unlisted, "")));
    assert_eq!(attempts, 2);
    let mut f = fixture();
    // The hinted endpoint is unreachable, and is tried between the listed replicas.
    let last = f.pools[2];
    let attempts = attempts_until(&mut f, last, |pool| (pool != unlisted).then_some((unlisted, "10.0.0.9:7000")));
    assert_eq!(attempts, 4);
}

/// An open request that was delayed on an abandoned stream raises the epoch, but this client still
/// owns the volume.
#[test]
fn newer_epoch_from_its_own_delayed_open_does_not_fence_the_client() {
    let mut f = fixture();
    f.core.start(f.now);
    f.online(1);
    let id = sent(&f.submit(write(5), 1))[0].id;
    let actions = f.core.on_response(f.now, failure(id, Code::Fenced, None)).into_vec();
    assert_eq!(connects(&actions), [f.pools[0]], "the client reconnects to the same replica");
    let resent = f.online(3);
    assert_eq!((sent(&resent)[0].id, epoch_of(sent(&resent)[0])), (id, 3));
}

#[test]
fn fenced_client_fails_all_operations_and_never_reconnects() {
    let mut f = fixture();
    f.core.start(f.now);
    f.online(1);
    let actions = f.submit(write(5), 1);
    let id = sent(&actions)[0].id;
    f.core.on_response(f.now, failure(id, Code::Fenced, None));
    let (id, _) = open_request(f.core.on_connected());
    let actions = f.core.on_response(f.now, failure(id, Code::Fenced, None)).into_vec();
    assert!(matches!(actions[..], [Action::Complete(1, Err(DeviceError::Fenced), None)]));
    assert!(matches!(f.submit(write(6), 2)[..], [Action::Complete(2, Err(DeviceError::Fenced), None)]));
    assert!(f.core.on_disconnected(f.now).is_empty());
    assert!(f.core.tick(f.now + OPEN_TIMEOUT * 2).is_empty());
}

#[test]
fn stalled_leader_is_abandoned_and_the_stall_timeout_doubles() {
    let mut f = fixture();
    f.core.start(f.now);
    f.online(1);
    f.submit(write(5), 1);
    assert!(f.core.tick(f.now + STALL_TIMEOUT / 2).is_empty());
    f.now += STALL_TIMEOUT + Duration::from_millis(1);
    assert_eq!(connects(&f.core.tick(f.now)).len(), 1);
    // The timeout grows when a pool stalls for the second time.
    for epoch in 2..=4 {
        f.online(epoch);
        f.now += STALL_TIMEOUT + Duration::from_millis(1);
        assert_eq!(connects(&f.core.tick(f.now)).len(), 1);
    }
    f.online(5);
    f.now += STALL_TIMEOUT + Duration::from_millis(1);
    assert!(f.core.tick(f.now).is_empty(), "the timeout has doubled");
    f.now += STALL_TIMEOUT;
    assert_eq!(connects(&f.core.tick(f.now)).len(), 1);
}

#[test]
fn slow_leader_is_kept_until_the_maximum_stall_timeout() {
    let mut f = fixture();
    f.core.start(f.now);
    f.online(1);
    f.submit(write(5), 1);
    // Reads complete while one write is slow.
    for _ in 0..STALL_TIMEOUT_MAX.as_secs() / 2 {
        f.now += Duration::from_secs(2);
        let id = sent(&f.submit(Op::Read { lba: 9, blocks: 1 }, 2))[0].id;
        assert!(f.core.tick(f.now).is_empty());
        f.core.on_response(f.now, VolumeResponse { id, result: Some(WireResult::Done(Done {})) });
    }
    f.now += Duration::from_millis(1);
    assert_eq!(connects(&f.core.tick(f.now)).len(), 1, "the oldest operation must time out eventually");
    // An open is as slow as a write, so its timeout doubles each time.
    for timeout in [OPEN_TIMEOUT, OPEN_TIMEOUT * 2, OPEN_TIMEOUT * 4] {
        f.core.on_connected();
        assert!(f.core.tick(f.now + timeout).is_empty());
        f.now += timeout + Duration::from_millis(1);
        assert_eq!(connects(&f.core.tick(f.now)).len(), 1);
    }
}

#[test]
fn operation_past_its_deadline_fails_with_a_retryable_error() {
    let mut f = fixture();
    f.core.start(f.now);
    f.submit(write(5), 1);
    f.now += Duration::from_secs(101);
    let actions = f.core.tick(f.now);
    assert!(matches!(actions[0], Action::Complete(1, Err(DeviceError::Unavailable(_)), None)));
}

#[test]
fn replica_failures_map_to_device_errors() {
    let cases = [
        (Code::NoSpace, DeviceError::NoSpace),
        (Code::OutOfRange, DeviceError::OutOfRange),
        (Code::Corrupt, DeviceError::Corrupt { lba512: 40 }),
    ];
    for (code, expected) in cases {
        let mut f = fixture();
        f.core.start(f.now);
        f.online(1);
        let id = sent(&f.submit(write(5), 1))[0].id;
        match &f.core.on_response(f.now, failure(id, code, None))[..] {
            [Action::Complete(1, Err(error), Some(_))] => assert_eq!(*error, expected),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn write_corrupted_in_transit_is_resent_three_times() {
    let mut f = fixture();
    f.core.start(f.now);
    f.online(1);
    let id = sent(&f.submit(write(5), 1))[0].id;
    for _ in 0..3 {
        let actions = f.core.on_response(f.now, failure(id, Code::BadChecksum, None)).into_vec();
        assert_eq!(sent(&actions)[0].id, id);
    }
    let actions = f.core.on_response(f.now, failure(id, Code::BadChecksum, None)).into_vec();
    assert!(matches!(actions[..], [Action::Complete(1, Err(DeviceError::Internal(_)), Some(_))]));
}

#[test]
fn a_leader_that_recovers_is_tried_again_although_every_detour_is_slow() {
    let mut f = fixture();
    let (leader, mut leader_failures, mut detours) = (f.pools[0], 2, 0);
    let mut actions = f.core.start(f.now);
    for _ in 0..30 {
        actions = match actions.pop().unwrap() {
            Action::Detour { .. } => {
                detours += 1;
                f.now += LEAD_TIMEOUT;
                f.core.on_detour_finished(f.now)
            }
            Action::Connect { pool, .. } if pool != leader => {
                let (id, _) = open_request(f.core.on_connected());
                f.core.on_response(f.now, failure(id, Code::NotLeader, Some(leader))).into_vec()
            }
            Action::Connect { .. } if leader_failures > 0 => {
                leader_failures -= 1;
                f.core.on_disconnected(f.now)
            }
            _ => return assert!(detours > 0, "the failures led to no detour"),
        };
    }
    panic!("the leader was not tried again after {detours} detours");
}
