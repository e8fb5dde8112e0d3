//! The client's state machine. It does no I/O; the caller passes in events and the time.
//!
//! ```text
//! Connect(replica) --> [connecting] --stream up--> [opening] --Opened--> [online]
//!       ^                   |                          |                    |
//!       +---- next replica, after a pause -------------+---- stream lost, --+
//!                                                           not leader, stalled
//! ```
//!
//! These invariants hold after each event:
//! * Each operation completes exactly once, and stays in `ops` until then.
//! * While online, there is one stream and one epoch. Every operation in `ops` has been sent on that
//!   stream under that epoch, in order of its id.
//! * Every listed replica is retried indefinitely. At most [`MAX_HINTS`] leader hints are followed in
//!   a row, because replicas that were removed from the group return stale hints.
//! * A leader through which no operation succeeds is replaced by a follower (see [`Detours`]).
//! * The replica list may be stale. A hint with an endpoint is followed even to an unlisted pool.
//! * Only the first open takes the volume over. A reconnect requests a new epoch as the owner, and
//!   fences this client permanently if the volume has another owner by then. An operation that is
//!   rejected for its epoch causes only a reconnect: the newer epoch may be this client's own, from
//!   an open request that the network delayed.
//! * A takeover carries the newest known epoch and is rejected if a newer one exists, so a delayed
//!   request cannot displace the owner. It is retried with the epoch from the rejection.
//! * Every stream starts with the latest [receipt](ballast_api::receipt), so that no leader serves this
//!   client without the writes that were acknowledged to it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ballast_api::replica::failure::Code;
use ballast_api::replica::volume_request::Op as WireOp;
use ballast_api::replica::volume_response::Result as WireResult;
use ballast_api::replica::{self as wire, Failure, Receipt, VolumeRequest, VolumeResponse};
use ballast_api::{BlockCount, Epoch, PoolId, TargetId, VolumeId};
use bytes::Bytes;
use smallvec::SmallVec;

use crate::block_device::DeviceError;
use crate::detour::Detours;

/// The time to connect to a replica and open the volume, before the next replica is tried. Opening
/// appends a log entry, which queues behind the leader's other writes. The timeout therefore
/// doubles, up to [`STALL_TIMEOUT_MAX`], each time that an open request gets no response.
pub(crate) const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// If the leader responds to no pending operation for this long, the client searches for another
/// leader.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The limit of the stall timeout, which doubles whenever a new stream does not help, to tolerate a
/// slow disk. Also the longest time that one operation may remain the oldest while others complete.
pub(crate) const STALL_TIMEOUT_MAX: Duration = Duration::from_secs(24);
/// A response within this time resets the timeouts. On slower disks they keep what they have grown to.
const PROMPT: Duration = Duration::from_millis(750);
const _: () = assert!(2 * PROMPT.as_millis() < OPEN_TIMEOUT.as_millis(), "a command may wait for two flushes");
/// How long a follower may take to become the leader.
pub(crate) const LEAD_TIMEOUT: Duration = Duration::from_secs(6);
/// The delay between connection attempts.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Consecutive leader hints that are followed before the next listed replica is tried.
const MAX_HINTS: u8 = 2;
/// Times a write is resent after the replica reports a checksum mismatch.
const CHECKSUM_RETRIES: u8 = 3;

/// An operation on the volume. Addresses and counts are in 4 KiB blocks.
#[derive(Clone, Debug)]
pub(crate) enum Op {
    Write { lba: u64, crcs: Vec<u32>, payload: Bytes },
    Read { lba: u64, blocks: u32 },
    Unmap { lba: u64, blocks: u64 },
    SaveState(Bytes),
    Extents { lba: u64, blocks: u32 },
}

/// The result of a successful [`Op`].
#[derive(Debug)]
pub(crate) enum Reply {
    Done,
    Data { crcs: Vec<u32>, payload: Bytes },
    Extents { mapped_first: bool, runs: Vec<u32> },
}

pub(crate) type OpResult = Result<Reply, DeviceError>;

/// An effect for the driver to perform.
#[derive(Debug)]
pub(crate) enum Action<T> {
    /// Drop the stream, wait for `pause`, and connect to `pool`, at the hinted endpoint `at` if
    /// there is one. Then call [`Core::on_connected`] or [`Core::on_disconnected`].
    Connect { pool: PoolId, at: Option<String>, pause: Duration },
    /// Drop the stream and send `request` to `pool`. Then call [`Core::on_detour_finished`].
    Detour { pool: PoolId, request: wire::TakeLeadRequest },
    /// Send on the stream.
    Send(VolumeRequest),
    /// Complete an operation. If a leader responded, the last field is when the request was sent.
    Complete(T, OpResult, Option<Instant>),
    /// The volume was taken over; publish the state that earlier targets saved.
    SavedState(Bytes),
    /// Publish the capacity that the leader reported.
    Capacity(BlockCount),
}

struct Pending<T> {
    op: Op,
    ticket: T,
    /// When the operation fails with a retryable error.
    deadline: Instant,
    /// When the operation was last sent.
    sent: Instant,
    checksum_retries: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Connecting to the candidate or opening the volume.
    Seeking {
        since: Instant,
    },
    Online,
    Fenced,
}

/// The state machine. `T` is the caller's handle for completing an operation.
pub(crate) struct Core<T> {
    volume: VolumeId,
    target: TargetId,
    replicas: Vec<PoolId>,
    /// The round-robin position in `replicas`.
    cursor: usize,
    /// The replica that is being tried or used.
    candidate: Option<PoolId>,
    /// Hints followed since `cursor` last advanced.
    hints: u8,
    phase: Phase,
    epoch: Epoch,
    took_over: bool,
    /// The newest epoch that replicas reported before the takeover.
    known_epoch: Epoch,
    /// This target's portal, to which standby targets redirect initiators.
    portal: String,
    next_id: u64,
    open_id: u64,
    ops: BTreeMap<u64, Pending<T>>,
    stall_timeout: Duration,
    /// When the leader last responded.
    last_response: Instant,
    /// The timeout of the next open request.
    open_timeout: Duration,
    /// Whether an open request has been sent to the candidate.
    open_sent: bool,
    io_wait: Duration,
    retries: u64,
    detours: Detours,
    /// When the oldest operation last completed.
    last_progress: Instant,
    receipt: Receipt,
}

impl<T> Core<T> {
    pub(crate) fn new(volume: VolumeId, target: TargetId, replicas: Vec<PoolId>, io_wait: Duration) -> Self {
        Self {
            volume,
            target,
            candidate: replicas.first().copied(),
            replicas,
            cursor: 0,
            hints: 0,
            phase: Phase::Seeking { since: Instant::now() },
            epoch: Epoch(0),
            took_over: false,
            known_epoch: Epoch(0),
            portal: String::new(),
            next_id: 1,
            open_id: 0,
            ops: BTreeMap::new(),
            stall_timeout: STALL_TIMEOUT,
            last_response: Instant::now(),
            open_timeout: OPEN_TIMEOUT,
            open_sent: false,
            io_wait,
            retries: 0,
            detours: Detours::default(),
            last_progress: Instant::now(),
            receipt: Receipt::default(),
        }
    }

    /// Sets the portal and the newest known epoch. A client with a portal belongs to one of several
    /// targets, and yields if another one takes the volume over concurrently.
    pub(crate) fn with_portal(self, portal: String, known_epoch: Epoch) -> Self {
        Self { portal, known_epoch, ..self }
    }

    pub(crate) fn is_online(&self) -> bool {
        self.phase == Phase::Online
    }

    /// Whether a deadline is running, for a pending operation or the search for the leader.
    pub(crate) fn is_busy(&self) -> bool {
        match self.phase {
            Phase::Seeking { .. } => true,
            Phase::Online => !self.ops.is_empty(),
            Phase::Fenced => false,
        }
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.phase == Phase::Fenced
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(crate) fn leader(&self) -> Option<PoolId> {
        if self.is_online() { self.candidate } else { None }
    }

    pub(crate) fn retries(&self) -> u64 {
        self.retries
    }

    /// Starts the search for the leader.
    pub(crate) fn start(&mut self, now: Instant) -> Vec<Action<T>> {
        self.last_response = now;
        self.phase = Phase::Seeking { since: now };
        self.connect(None, Duration::ZERO)
    }

    /// Replaces the replica list. An established stream is kept even if its replica is no longer
    /// listed, because that replica may still be the leader.
    pub(crate) fn set_replicas(&mut self, replicas: Vec<PoolId>) {
        self.cursor = replicas.iter().position(|pool| Some(*pool) == self.candidate).unwrap_or(0);
        self.replicas = replicas;
    }

    fn connect(&self, at: Option<String>, pause: Duration) -> Vec<Action<T>> {
        match self.candidate {
            Some(pool) => vec![Action::Connect { pool, at, pause }],
            None => Vec::new(),
        }
    }

    /// Queues an operation, and sends it if the client is online.
    pub(crate) fn submit(&mut self, now: Instant, op: Op, ticket: T) -> Option<Action<T>> {
        if self.phase == Phase::Fenced {
            return Some(Action::Complete(ticket, Err(DeviceError::Fenced), None));
        }
        let id = self.next_id;
        self.next_id += 1;
        let online = self.is_online();
        let request = online.then(|| self.request(id, &op));
        self.ops.insert(id, Pending { op, ticket, deadline: now + self.io_wait, sent: now, checksum_retries: 0 });
        request.map(Action::Send)
    }

    fn request(&self, id: u64, op: &Op) -> VolumeRequest {
        let epoch = self.epoch.0;
        let op = match op {
            Op::Write { lba, crcs, payload } => {
                WireOp::Write(wire::Write { epoch, lba: *lba, crcs: crcs.clone(), payload: payload.clone() })
            }
            Op::Read { lba, blocks } => WireOp::Read(wire::Read { epoch, lba: *lba, blocks: *blocks }),
            Op::Extents { lba, blocks } => WireOp::Extents(wire::Extents { epoch, lba: *lba, blocks: *blocks }),
            Op::SaveState(state) => WireOp::SaveState(wire::SaveState { epoch, state: state.clone() }),
            Op::Unmap { lba, blocks } => WireOp::Unmap(wire::Unmap { epoch, lba: *lba, blocks: *blocks }),
        };
        VolumeRequest { id, op: Some(op) }
    }

    /// The first request of a new stream.
    pub(crate) fn present_receipt(&self) -> Action<T> {
        Action::Send(self.receipt.to_request())
    }

    /// Checks the invariants that need no history.
    pub(crate) fn validate(&self) {
        debug_assert!(!self.is_fenced() || self.ops.is_empty(), "a fenced client holds no operation");
        debug_assert!(!self.is_online() || self.took_over, "an online client has taken the volume over");
        debug_assert!(self.hints <= MAX_HINTS, "stale hints must not keep the client from its list");
        debug_assert!(self.ops.last_key_value().is_none_or(|(id, _)| *id < self.next_id), "ids are not reused");
        debug_assert!(self.stall_timeout.max(self.open_timeout) <= STALL_TIMEOUT_MAX, "timeouts are bounded");
    }

    /// Handles a new stream to the candidate by sending the open request.
    pub(crate) fn on_connected(&mut self) -> Action<T> {
        self.open_sent = true;
        self.open_id = self.next_id;
        self.next_id += 1;
        let open = wire::Open {
            volume: self.volume.to_bytes(),
            target: self.target.to_bytes(),
            take_over: !self.took_over,
            heard_epoch: (!self.took_over).then_some(self.known_epoch.0),
            portal: self.portal.clone(),
        };
        Action::Send(VolumeRequest { id: self.open_id, op: Some(WireOp::Open(open)) })
    }

    /// Handles a broken stream or a failed connection attempt.
    pub(crate) fn on_disconnected(&mut self, now: Instant) -> Vec<Action<T>> {
        if self.phase == Phase::Fenced {
            return Vec::new();
        }
        // The loss of an established stream does not predict that the next stream will fail.
        if !self.is_online() {
            self.note_failure();
        }
        self.seek(now, None)
    }

    /// Records a failure through the candidate. Returns its failures since the last progress.
    fn note_failure(&mut self) -> u32 {
        self.candidate.map_or(0, |pool| self.detours.note_failure(pool))
    }

    /// Handles an open request that was rejected because the candidate is not the leader.
    fn redirect(&mut self, now: Instant, hint: Option<Hint>) -> Vec<Action<T>> {
        if let Some(pool) = self.candidate {
            self.detours.note_follower(pool);
        }
        let Some((pool, leader)) = self.candidate.zip(hint.as_ref().map(|hint| hint.pool)) else {
            return self.seek(now, hint);
        };
        if pool != leader && self.replicas.contains(&pool) && self.detours.should_request(pool, leader, now) {
            // The open timeout starts only after the `TakeLead` request has ended.
            (self.phase, self.open_sent) = (Phase::Seeking { since: now + LEAD_TIMEOUT }, false);
            let target = if self.took_over { self.target.to_bytes() } else { Bytes::new() };
            let request =
                wire::TakeLeadRequest { volume: self.volume.to_bytes(), leader_pool: leader.to_bytes(), target };
            return vec![Action::Detour { pool, request }];
        }
        self.seek(now, hint.filter(|_| !self.detours.prefers_others(leader, &self.replicas)))
    }

    /// Handles the end of an [`Action::Detour`], successful or not, by reconnecting to the candidate.
    pub(crate) fn on_detour_finished(&mut self, now: Instant) -> Vec<Action<T>> {
        if let Some(follower) = self.candidate {
            self.detours.note_request_ended(follower, now);
        }
        self.phase = Phase::Seeking { since: now };
        self.connect(None, Duration::ZERO)
    }

    /// Moves on to the hinted leader, or else to the next listed replica.
    fn seek(&mut self, now: Instant, hint: Option<Hint>) -> Vec<Action<T>> {
        let was_online = self.is_online();
        if was_online {
            self.retries += 1;
        }
        self.phase = Phase::Seeking { since: now };
        self.open_sent = false;
        let is_reachable = |hint: &Hint| hint.endpoint.is_some() || self.replicas.contains(&hint.pool);
        // Ignore a hint to the replica that has just rejected the request.
        let hint = hint.filter(|hint| Some(hint.pool) != self.candidate && is_reachable(hint));
        let at = match hint.filter(|_| self.hints < MAX_HINTS) {
            Some(hint) => {
                self.hints += 1;
                self.candidate = Some(hint.pool);
                hint.endpoint
            }
            None => {
                self.hints = 0;
                self.cursor = (self.cursor + 1) % self.replicas.len().max(1);
                self.candidate = self.replicas.get(self.cursor).copied();
                None
            }
        };
        // Reconnect immediately after losing the leader. Delay later attempts, because all of them
        // fail during an election.
        self.connect(at, if was_online { Duration::ZERO } else { RETRY_PAUSE })
    }

    /// Handles a response on the current stream.
    pub(crate) fn on_response(&mut self, now: Instant, response: VolumeResponse) -> SmallVec<Action<T>, 1> {
        // Only an older pool responds to a receipt, by refusing it.
        if self.phase == Phase::Fenced || response.id == ballast_api::receipt::REQUEST_ID {
            return SmallVec::new();
        }
        if response.id == self.open_id && !self.is_online() {
            return self.on_open_response(now, response.result).into();
        }
        let id = response.id;
        let result = match response.result {
            Some(WireResult::Done(_)) => Ok(Reply::Done),
            Some(WireResult::Data(data)) => Ok(Reply::Data { crcs: data.crcs, payload: data.payload }),
            Some(WireResult::Extents(extents)) => {
                Ok(Reply::Extents { mapped_first: extents.mapped_first, runs: extents.runs })
            }
            Some(WireResult::Failure(failure)) => match self.on_failure(now, id, failure) {
                Verdict::Fail(error) => Err(error),
                Verdict::Retry(actions) => return actions.into(),
            },
            Some(WireResult::Opened(reply)) if let Some(receipt) = Receipt::from_acknowledgement(&reply) => {
                self.receipt = receipt;
                Ok(Reply::Done)
            }
            Some(WireResult::Opened(_)) | None => {
                Err(DeviceError::Internal("the replica's response does not match the request".to_owned()))
            }
        };
        self.last_response = now;
        self.detours.note_progress();
        if self.ops.first_key_value().is_some_and(|(oldest, _)| *oldest == id) {
            self.last_progress = now;
        }
        match self.ops.remove(&id) {
            Some(pending) => {
                if now.duration_since(pending.sent) < PROMPT {
                    self.stall_timeout = STALL_TIMEOUT;
                    self.open_timeout = OPEN_TIMEOUT;
                }
                SmallVec::from([Action::Complete(pending.ticket, result, Some(pending.sent))])
            }
            // The operation has already timed out.
            None => SmallVec::new(),
        }
    }

    fn on_open_response(&mut self, now: Instant, result: Option<WireResult>) -> Vec<Action<T>> {
        match result {
            Some(WireResult::Opened(opened)) => {
                if let Phase::Seeking { since } = self.phase {
                    // An open takes a flush, so it shows how long a write may take.
                    let took = now.saturating_duration_since(since);
                    self.open_timeout = (2 * took).clamp(OPEN_TIMEOUT, STALL_TIMEOUT_MAX);
                    self.stall_timeout = (3 * took).clamp(self.stall_timeout, STALL_TIMEOUT_MAX);
                }
                self.phase = Phase::Online;
                self.last_response = now;
                self.hints = 0;
                if self.ops.is_empty() {
                    self.detours.note_progress();
                }
                self.cursor =
                    self.replicas.iter().position(|pool| Some(*pool) == self.candidate).unwrap_or(self.cursor);
                self.epoch = Epoch(opened.epoch);
                let ids: Vec<u64> = self.ops.keys().copied().collect();
                let mut actions = Vec::with_capacity(ids.len() + 2);
                actions.push(Action::Capacity(BlockCount(opened.blocks)));
                // On a reconnect the local copy is authoritative: the last save may still be in flight.
                if !std::mem::replace(&mut self.took_over, true) {
                    actions.push(Action::SavedState(opened.state));
                }
                for id in ids {
                    let Some(pending) = self.ops.get_mut(&id) else { continue };
                    pending.sent = now;
                    let op = pending.op.clone();
                    actions.push(Action::Send(self.request(id, &op)));
                }
                actions
            }
            Some(WireResult::Failure(failure)) => match failure.code() {
                Code::Fenced => self.fence(),
                Code::NotLeader => self.redirect(now, Hint::from_failure(failure)),
                // Another target has taken over concurrently, so this target yields.
                Code::Superseded if !self.portal.is_empty() => self.fence(),
                Code::Superseded if failure.epoch > self.known_epoch.0 => {
                    self.known_epoch = Epoch(failure.epoch);
                    vec![self.on_connected()]
                }
                _ => self.seek(now, None),
            },
            _ => self.seek(now, None),
        }
    }

    fn on_failure(&mut self, now: Instant, id: u64, failure: Failure) -> Verdict<T> {
        match failure.code() {
            Code::NotLeader => Verdict::Retry(self.seek(now, Hint::from_failure(failure))),
            Code::Unavailable | Code::UnknownVolume | Code::Unspecified | Code::Superseded => {
                self.note_failure();
                Verdict::Retry(self.seek(now, None))
            }
            Code::Fenced => {
                self.phase = Phase::Seeking { since: now };
                self.open_sent = false;
                Verdict::Retry(self.connect(None, Duration::ZERO))
            }
            Code::BadChecksum => {
                if let Some(pending) = self.ops.get_mut(&id)
                    && pending.checksum_retries < CHECKSUM_RETRIES
                {
                    pending.checksum_retries += 1;
                    pending.sent = now;
                    let op = pending.op.clone();
                    return Verdict::Retry(vec![Action::Send(self.request(id, &op))]);
                }
                Verdict::Fail(DeviceError::Internal(format!("data was corrupted in transit: {}", failure.message)))
            }
            Code::NoSpace => Verdict::Fail(DeviceError::NoSpace),
            Code::OutOfRange => Verdict::Fail(DeviceError::OutOfRange),
            Code::Corrupt => {
                let lba = match self.ops.get(&id).map(|pending| &pending.op) {
                    Some(
                        Op::Read { lba, .. } | Op::Write { lba, .. } | Op::Unmap { lba, .. } | Op::Extents { lba, .. },
                    ) => *lba,
                    Some(Op::SaveState(_)) | None => 0,
                };
                Verdict::Fail(DeviceError::Corrupt { lba512: lba * 8 })
            }
            Code::Internal => Verdict::Fail(DeviceError::Internal(failure.message)),
        }
    }

    fn fence(&mut self) -> Vec<Action<T>> {
        self.phase = Phase::Fenced;
        let ops = std::mem::take(&mut self.ops);
        ops.into_values().map(|pending| Action::Complete(pending.ticket, Err(DeviceError::Fenced), None)).collect()
    }

    /// Handles expired deadlines. Must be called periodically while [`Self::is_busy`].
    pub(crate) fn tick(&mut self, now: Instant) -> Vec<Action<T>> {
        let mut actions = Vec::new();
        let expired: Vec<u64> =
            self.ops.iter().filter(|(_, pending)| pending.deadline <= now).map(|(id, _)| *id).collect();
        for id in expired {
            if let Some(pending) = self.ops.remove(&id) {
                let reason = format!("no leader confirmed the operation within {:?}", self.io_wait);
                actions.push(Action::Complete(pending.ticket, Err(DeviceError::Unavailable(reason)), None));
            }
        }
        match self.phase {
            Phase::Seeking { since }
                if now.duration_since(since) > if self.open_sent { self.open_timeout } else { OPEN_TIMEOUT } =>
            {
                if self.open_sent {
                    self.open_timeout = (self.open_timeout * 2).min(STALL_TIMEOUT_MAX);
                }
                self.note_failure();
                actions.extend(self.seek(now, None));
            }
            Phase::Online => {
                let oldest = self.ops.values().map(|pending| pending.sent).min();
                let is_silent = |sent: Instant| now.duration_since(sent.max(self.last_response)) > self.stall_timeout;
                if oldest.is_some_and(|sent| {
                    is_silent(sent) || now.duration_since(sent.max(self.last_progress)) > STALL_TIMEOUT_MAX
                }) {
                    // The first stall does not raise the timeout, so that a detour is requested soon.
                    if self.note_failure() > 1 {
                        self.stall_timeout = (self.stall_timeout * 2).min(STALL_TIMEOUT_MAX);
                    }
                    actions.extend(self.seek(now, None));
                }
            }
            _ => {}
        }
        actions
    }
}

/// The leader, as reported by a replica that is not the leader.
struct Hint {
    pool: PoolId,
    endpoint: Option<String>,
}

impl Hint {
    fn from_failure(failure: Failure) -> Option<Self> {
        let pool = PoolId::from_slice(&failure.leader_pool).ok()?;
        Some(Self { pool, endpoint: Some(failure.leader_endpoint).filter(|endpoint| !endpoint.is_empty()) })
    }
}

/// How an operation proceeds after a failure response.
enum Verdict<T> {
    Fail(DeviceError),
    Retry(Vec<Action<T>>),
}

#[cfg(test)]
mod tests;
