//! What the client of a volume knows, as plain functions of events. No I/O, no clock of its own.
//!
//! ```text
//!            Connect(replica) --> [connecting] --stream up--> [opening] --Opened--> [online]
//!                  ^                   |                          |                    |
//!                  +---- next replica, after a pause -------------+---- stream lost, --+
//!                                                                      not leader, stalled
//! ```
//!
//! Invariants, restored after each event
//! * Every operation is unanswered exactly once: it is in `ops` until its reply is given.
//! * Online means: one stream, one epoch, every operation of `ops` sent on it under that epoch, in order of its id.
//! * Every replica of the list is tried again and again, whatever the others say: a hint at the leader is followed, but at
//!   most [`MAX_HINTS`] in a row, because replicas that were removed from the group name leaders of long ago.
//! * A leader through which nothing succeeds is replaced, with the help of a follower (`detour.rs`).
//! * The list may be out of date. A hint that says where the leader listens leads to it although it is not in the list.
//! * The volume is taken over only once, at the first open; a reconnect asks for a new epoch as the owner. If somebody
//!   else owns the volume by then, this client is fenced for good. An operation that is refused for its epoch says less: the newer one
//!   may be this client's own, by a request to open that the network delivered late.
//! * A take-over says which epoch it has heard of, and is refused when there is a newer one: a request that the network
//!   delivers late takes the volume from nobody. Then it is asked again, with what the refusal said.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ballast_api::replica::failure::Code;
use ballast_api::replica::volume_request::Op as WireOp;
use ballast_api::replica::volume_response::Result as WireResult;
use ballast_api::replica::{self as wire, Failure, VolumeRequest, VolumeResponse};
use ballast_api::{BlockCount, Epoch, PoolId, TargetId, VolumeId};
use bytes::Bytes;

use crate::block_device::DeviceError;
use crate::detour::Detours;

/// An attempt to connect and open that takes longer is given up for the next replica. To open takes a log entry, behind all that the leader's
/// disk has to write: once a replica was asked for that, this doubles each time, up to [`STALL_MAX`].
pub(crate) const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// When operations wait and the leader answers none for this long, the client looks for another one.
pub(crate) const STALL: Duration = Duration::from_secs(3);
/// The upper bound of the stall time, which doubles each time a new stream did not help: a slow disk is
/// not a dead one. Also the longest that one operation stays the oldest while others complete.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(24);
/// How long a follower may take to become the leader.
pub(crate) const LEAD_TIMEOUT: Duration = Duration::from_secs(6);
/// Pause between attempts.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Hints followed before the next replica of the list has its turn.
const MAX_HINTS: u8 = 2;
/// Times a block may arrive damaged at the replica before this is an error.
const DAMAGED_RETRIES: u8 = 3;

/// What is asked of the volume.
#[derive(Clone, Debug)]
pub(crate) enum Op {
    Write { lba: u64, crcs: Vec<u32>, payload: Bytes },
    Read { lba: u64, blocks: u32 },
    Unmap { lba: u64, blocks: u64 },
    SaveState(Bytes),
    Extents { lba: u64, blocks: u32 },
}

/// What comes back.
#[derive(Debug)]
pub(crate) enum Reply {
    Done,
    Data { crcs: Vec<u32>, payload: Bytes },
    Extents { mapped_first: bool, runs: Vec<u32> },
}

pub(crate) type OpResult = Result<Reply, DeviceError>;

/// What the shell has to do.
#[derive(Debug)]
pub(crate) enum Action<T> {
    /// Drop the stream, if any; wait; connect to this pool, listed or said to be `at`; report `connected` or `lost`.
    Connect { pool: PoolId, at: Option<String>, pause: Duration },
    /// Like `Connect`, after asking that pool to take the lead.
    Detour { pool: PoolId, request: wire::TakeLeadRequest },
    /// Send on the stream.
    Send(VolumeRequest),
    /// Answer the asker; when a leader answered, with the time at which it was asked.
    Complete(T, OpResult, Option<Instant>),
    /// The volume was taken over; this is what targets kept with it.
    Kept(Bytes),
    /// The volume has so many blocks.
    Capacity(BlockCount),
}

struct Pending<T> {
    op: Op,
    ticket: T,
    /// It fails with a retryable error after this.
    deadline: Instant,
    /// When it was last sent.
    sent: Instant,
    damaged: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Connecting or opening since.
    Seeking {
        since: Instant,
    },
    Online,
    Fenced,
}

/// See the module's text. `T` is what the shell needs to answer an asker.
pub(crate) struct Core<T> {
    volume: VolumeId,
    target: TargetId,
    replicas: Vec<PoolId>,
    /// Whose turn it is in the list.
    turn: usize,
    /// Who is tried or used.
    candidate: Option<PoolId>,
    /// Hints followed since the last turn.
    hints: u8,
    phase: Phase,
    epoch: Epoch,
    took_over: bool,
    /// The newest epoch that replicas have told of before the volume was taken over.
    heard: Epoch,
    /// Where initiators reach this target, for others that stand by.
    portal: String,
    next_id: u64,
    open_id: u64,
    ops: BTreeMap<u64, Pending<T>>,
    stall: Duration,
    /// When the leader answered last.
    answered: Instant,
    /// How long the next answer to a request to open is waited for.
    patience: Duration,
    /// The candidate was asked to open.
    asked: bool,
    io_wait: Duration,
    retries: u64,
    detours: Detours,
    /// When the oldest operation last completed.
    advanced: Instant,
}

impl<T> Core<T> {
    pub(crate) fn new(volume: VolumeId, target: TargetId, replicas: Vec<PoolId>, io_wait: Duration) -> Self {
        Self {
            volume,
            target,
            candidate: replicas.first().copied(),
            replicas,
            turn: 0,
            hints: 0,
            phase: Phase::Seeking { since: Instant::now() },
            epoch: Epoch(0),
            took_over: false,
            heard: Epoch(0),
            portal: String::new(),
            next_id: 1,
            open_id: 0,
            ops: BTreeMap::new(),
            stall: STALL,
            answered: Instant::now(),
            patience: OPEN_TIMEOUT,
            asked: false,
            io_wait,
            retries: 0,
            detours: Detours::default(),
            advanced: Instant::now(),
        }
    }

    /// The same for one of several targets, to which the others send initiators. It gives way when another one takes the volume
    /// over at the same moment.
    pub(crate) fn reached_at(self, portal: String, heard: Epoch) -> Self {
        Self { portal, heard, ..self }
    }

    pub(crate) fn is_online(&self) -> bool {
        self.phase == Phase::Online
    }

    /// Whether anything has a deadline: an unanswered operation, or the search for the leader.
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

    /// Begins to look for the leader.
    pub(crate) fn start(&mut self, now: Instant) -> Vec<Action<T>> {
        self.answered = now;
        self.phase = Phase::Seeking { since: now };
        self.connect(None, Duration::ZERO)
    }

    /// The replicas moved. A stream that stands stays, also when its replica is not listed any more: the group may still
    /// be led from there.
    pub(crate) fn set_replicas(&mut self, replicas: Vec<PoolId>) {
        self.turn = replicas.iter().position(|pool| Some(*pool) == self.candidate).unwrap_or(0);
        self.replicas = replicas;
    }

    fn connect(&self, at: Option<String>, pause: Duration) -> Vec<Action<T>> {
        match self.candidate {
            Some(pool) => vec![Action::Connect { pool, at, pause }],
            None => Vec::new(),
        }
    }

    /// A new operation.
    pub(crate) fn submit(&mut self, now: Instant, op: Op, ticket: T) -> Option<Action<T>> {
        if self.phase == Phase::Fenced {
            return Some(Action::Complete(ticket, Err(DeviceError::Fenced), None));
        }
        let id = self.next_id;
        self.next_id += 1;
        let online = self.is_online();
        let request = online.then(|| self.request(id, &op));
        self.ops.insert(id, Pending { op, ticket, deadline: now + self.io_wait, sent: now, damaged: 0 });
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

    /// The stream to the candidate stands.
    pub(crate) fn connected(&mut self) -> Action<T> {
        self.asked = true;
        self.open_id = self.next_id;
        self.next_id += 1;
        let open = wire::Open {
            volume: self.volume.to_bytes(),
            target: self.target.to_bytes(),
            take_over: !self.took_over,
            heard_epoch: (!self.took_over).then_some(self.heard.0),
            portal: self.portal.clone(),
        };
        Action::Send(VolumeRequest { id: self.open_id, op: Some(WireOp::Open(open)) })
    }

    /// The stream broke, or could not be made.
    pub(crate) fn lost(&mut self, now: Instant) -> Vec<Action<T>> {
        if self.phase == Phase::Fenced {
            return Vec::new();
        }
        // A stream that breaks says nothing about the next one.
        if !self.is_online() {
            self.note_failure();
        }
        self.seek(now, None)
    }

    /// Counts a failure through the candidate, and returns how many there were.
    fn note_failure(&mut self) -> u32 {
        self.candidate.map_or(0, |pool| self.detours.note_failure(pool))
    }

    /// The candidate has refused to open the volume, because it does not lead.
    fn redirect(&mut self, now: Instant, hint: Option<Hint>) -> Vec<Action<T>> {
        if let Some(pool) = self.candidate {
            self.detours.note_follower(pool);
        }
        let Some((pool, leader)) = self.candidate.zip(hint.as_ref().map(|hint| hint.pool)) else {
            return self.seek(now, hint);
        };
        if pool != leader && self.replicas.contains(&pool) && self.detours.should_ask(pool, leader, now) {
            // The time to connect and open starts when the request has ended.
            (self.phase, self.asked) = (Phase::Seeking { since: now + LEAD_TIMEOUT }, false);
            let target = if self.took_over { self.target.to_bytes() } else { Bytes::new() };
            let request =
                wire::TakeLeadRequest { volume: self.volume.to_bytes(), leader_pool: leader.to_bytes(), target };
            return vec![Action::Detour { pool, request }];
        }
        self.seek(now, hint.filter(|_| !self.detours.prefers_others(leader, &self.replicas)))
    }

    /// The request of [`Action::Detour`] has ended.
    pub(crate) fn detoured(&mut self, now: Instant) -> Vec<Action<T>> {
        self.phase = Phase::Seeking { since: now };
        self.connect(None, Duration::ZERO)
    }

    /// Goes on to another replica: the one that leads, if somebody said which, or the next of the list.
    fn seek(&mut self, now: Instant, hint: Option<Hint>) -> Vec<Action<T>> {
        let was_online = self.is_online();
        if was_online {
            self.retries += 1;
        }
        self.phase = Phase::Seeking { since: now };
        self.asked = false;
        let can_be_reached = |hint: &Hint| hint.endpoint.is_some() || self.replicas.contains(&hint.pool);
        // A replica that names itself has just refused.
        let hint = hint.filter(|hint| Some(hint.pool) != self.candidate && can_be_reached(hint));
        let at = match hint.filter(|_| self.hints < MAX_HINTS) {
            Some(hint) => {
                self.hints += 1;
                self.candidate = Some(hint.pool);
                hint.endpoint
            }
            None => {
                self.hints = 0;
                self.turn = (self.turn + 1) % self.replicas.len().max(1);
                self.candidate = self.replicas.get(self.turn).copied();
                None
            }
        };
        // The first step after a loss is taken at once; during an election all steps fail, so the next ones wait.
        self.connect(at, if was_online { Duration::ZERO } else { RETRY_PAUSE })
    }

    /// An answer on the current stream.
    pub(crate) fn response(&mut self, now: Instant, response: VolumeResponse) -> Vec<Action<T>> {
        if self.phase == Phase::Fenced {
            return Vec::new();
        }
        if response.id == self.open_id && !self.is_online() {
            return self.open_answered(now, response.result);
        }
        let id = response.id;
        let result = match response.result {
            Some(WireResult::Done(_)) => Ok(Reply::Done),
            Some(WireResult::Data(data)) => Ok(Reply::Data { crcs: data.crcs, payload: data.payload }),
            Some(WireResult::Extents(extents)) => {
                Ok(Reply::Extents { mapped_first: extents.mapped_first, runs: extents.runs })
            }
            Some(WireResult::Failure(failure)) => match self.failed(now, id, failure) {
                Verdict::Answer(error) => Err(error),
                Verdict::Act(actions) => return actions,
            },
            Some(WireResult::Opened(_)) | None => {
                Err(DeviceError::Internal("the replica's response does not match the request".to_owned()))
            }
        };
        self.answered = now;
        self.detours.note_progress();
        if self.ops.first_key_value().is_some_and(|(oldest, _)| *oldest == id) {
            self.advanced = now;
        }
        match self.ops.remove(&id) {
            Some(pending) => {
                if now.duration_since(pending.sent) < STALL {
                    self.stall = STALL;
                }
                vec![Action::Complete(pending.ticket, result, Some(pending.sent))]
            }
            // It had reached its deadline before.
            None => Vec::new(),
        }
    }

    fn open_answered(&mut self, now: Instant, result: Option<WireResult>) -> Vec<Action<T>> {
        match result {
            Some(WireResult::Opened(opened)) => {
                self.phase = Phase::Online;
                (self.answered, self.patience) = (now, OPEN_TIMEOUT);
                self.hints = 0;
                if self.ops.is_empty() {
                    self.detours.note_progress();
                }
                self.turn = self.replicas.iter().position(|pool| Some(*pool) == self.candidate).unwrap_or(self.turn);
                self.epoch = Epoch(opened.epoch);
                let ids: Vec<u64> = self.ops.keys().copied().collect();
                let mut actions = Vec::with_capacity(ids.len() + 2);
                actions.push(Action::Capacity(BlockCount(opened.blocks)));
                // As the owner we know it better: what we saved last may be under way still.
                if !std::mem::replace(&mut self.took_over, true) {
                    actions.push(Action::Kept(opened.state));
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
                Code::NotLeader => self.redirect(now, Hint::of(failure)),
                // Somebody else has stepped in, and one is enough.
                Code::Superseded if !self.portal.is_empty() => self.fence(),
                Code::Superseded if failure.epoch > self.heard.0 => {
                    self.heard = Epoch(failure.epoch);
                    vec![self.connected()]
                }
                _ => self.seek(now, None),
            },
            _ => self.seek(now, None),
        }
    }

    fn failed(&mut self, now: Instant, id: u64, failure: Failure) -> Verdict<T> {
        match failure.code() {
            Code::NotLeader => Verdict::Act(self.seek(now, Hint::of(failure))),
            Code::Unavailable | Code::UnknownVolume | Code::Unspecified | Code::Superseded => {
                self.note_failure();
                Verdict::Act(self.seek(now, None))
            }
            Code::Fenced => {
                self.phase = Phase::Seeking { since: now };
                self.asked = false;
                Verdict::Act(self.connect(None, Duration::ZERO))
            }
            Code::BadChecksum => {
                if let Some(pending) = self.ops.get_mut(&id)
                    && pending.damaged < DAMAGED_RETRIES
                {
                    pending.damaged += 1;
                    pending.sent = now;
                    let op = pending.op.clone();
                    return Verdict::Act(vec![Action::Send(self.request(id, &op))]);
                }
                Verdict::Answer(DeviceError::Internal(format!("data was corrupted in transit: {}", failure.message)))
            }
            Code::NoSpace => Verdict::Answer(DeviceError::NoSpace),
            Code::OutOfRange => Verdict::Answer(DeviceError::OutOfRange),
            Code::Corrupt => {
                let lba = match self.ops.get(&id).map(|pending| &pending.op) {
                    Some(
                        Op::Read { lba, .. } | Op::Write { lba, .. } | Op::Unmap { lba, .. } | Op::Extents { lba, .. },
                    ) => *lba,
                    Some(Op::SaveState(_)) | None => 0,
                };
                Verdict::Answer(DeviceError::Corrupt { lba512: lba * 8 })
            }
            Code::Internal => Verdict::Answer(DeviceError::Internal(failure.message)),
        }
    }

    fn fence(&mut self) -> Vec<Action<T>> {
        self.phase = Phase::Fenced;
        let ops = std::mem::take(&mut self.ops);
        ops.into_values().map(|pending| Action::Complete(pending.ticket, Err(DeviceError::Fenced), None)).collect()
    }

    /// Time passed. Called now and then; what is due is found here.
    pub(crate) fn tick(&mut self, now: Instant) -> Vec<Action<T>> {
        let mut actions = Vec::new();
        let expired: Vec<u64> =
            self.ops.iter().filter(|(_, pending)| pending.deadline <= now).map(|(id, _)| *id).collect();
        for id in expired {
            if let Some(pending) = self.ops.remove(&id) {
                let why = format!("no leader confirmed the operation within {:?}", self.io_wait);
                actions.push(Action::Complete(pending.ticket, Err(DeviceError::Unavailable(why)), None));
            }
        }
        match self.phase {
            Phase::Seeking { since }
                if now.duration_since(since) > if self.asked { self.patience } else { OPEN_TIMEOUT } =>
            {
                if self.asked {
                    self.patience = (self.patience * 2).min(STALL_MAX);
                }
                self.note_failure();
                actions.extend(self.seek(now, None));
            }
            Phase::Online => {
                let oldest = self.ops.values().map(|pending| pending.sent).min();
                let is_silent = |sent: Instant| now.duration_since(sent.max(self.answered)) > self.stall;
                if oldest.is_some_and(|sent| is_silent(sent) || now.duration_since(sent.max(self.advanced)) > STALL_MAX)
                {
                    // The second try is as short as the first, so that another leader is asked for soon.
                    if self.note_failure() > 1 {
                        self.stall = (self.stall * 2).min(STALL_MAX);
                    }
                    actions.extend(self.seek(now, None));
                }
            }
            _ => {}
        }
        actions
    }
}

/// Who leads, as a replica said that does not.
struct Hint {
    pool: PoolId,
    endpoint: Option<String>,
}

impl Hint {
    fn of(failure: Failure) -> Option<Self> {
        let pool = PoolId::from_slice(&failure.leader_pool).ok()?;
        Some(Self { pool, endpoint: Some(failure.leader_endpoint).filter(|endpoint| !endpoint.is_empty()) })
    }
}

enum Verdict<T> {
    Answer(DeviceError),
    Act(Vec<Action<T>>),
}

#[cfg(test)]
mod tests;
