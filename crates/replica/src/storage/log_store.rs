//! openraft's log store, backed by the pool's journal.
//!
//! The rules for a log store, each tested in `tests/all/log_store.rs`:
//! * Entries are readable as soon as `append` returns. The pool keeps payloads in memory until they
//!   are durable.
//! * `io_completed` is a watermark. The pool calls back in append order, after the flush that
//!   covers the entries.
//! * Votes and entries are written in arrival order, because both go through the one journal.
//! * The log has no holes. The pool refuses an append that does not follow the last entry, and
//!   entries that follow a full rebuild wait until it is installed. openraft ensures that too, but
//!   cannot account for work that a stopped member left in flight.
//! * A vote, or a higher one (`model/reservation.rs`), is durable before it is acknowledged.
//! * The commit index is written with the next batch.
//! * The payload is stored once. `append` passes its `Bytes` to the pool, which writes them to the
//!   blocks that the volume's map points to after `apply`.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ballast_pool::{LogMark, LogRecord, PoolError, Replica};
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use tokio::sync::watch;
use tokio::time::Instant;

use super::early_ack::EarlyAcks;
use crate::model::codec::{decode_vote, encode_vote, entry_of, growth_in, log_id_of, mark_of, record_of};
use crate::model::reservation::Reservation;
use crate::model::types::{Config, Entry, LogId, Vote};
use crate::transport::directory::Directory;
use crate::transport::repair::with_repair;

/// Bytes of payload in one message to a follower: large enough to fill the connection, and small
/// enough that a slow follower never pins much memory.
const REPLICATE_BYTES: usize = 1 << 20;

/// Entries read for the state machine under one hold of the pool's lock. A replica that is catching up may have tens
/// of thousands to apply.
const CHUNK_ENTRIES: usize = 1024;

/// How long entries wait for a full rebuild to be installed. The pool then refuses them and the
/// member restarts, because the install may be waiting for its Raft core.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(30);

/// How often to check whether the install has finished.
const INSTALL_POLL: Duration = Duration::from_millis(10);

/// How long a reader waits for an unreadable entry to be purged.
const PURGE_WAIT: Duration = Duration::from_secs(60);

/// How long an unapplied entry with a damaged block waits for a replica that has it. It is then sent
/// with that block marked as lost, because nothing after it can commit meanwhile.
const REPAIR_WAIT: Duration = Duration::from_secs(10);
const REPAIR_POLL: Duration = Duration::from_millis(500);

/// The log of one volume on this pool. Cloned for each reader.
#[derive(Clone)]
pub struct LogStore {
    replica: Replica,
    /// The peers used for read repair.
    directory: Directory,
    appended: Arc<watch::Sender<u64>>,
    /// See [`LogStore::unreadable`].
    unreadable: watch::Sender<u64>,
    /// Outlasts the replication streams, which may restart more often than [`REPAIR_WAIT`].
    repair_wait: Arc<Mutex<Option<RepairWait>>>,
    early: Arc<EarlyAcks>,
    /// Only the Raft core's copy stores votes.
    reservation: Reservation,
}

/// A damaged entry, and when its wait for a repair ends.
type RepairWait = (Option<LogId>, Instant);

impl LogStore {
    /// The log of `replica`.
    pub fn new(replica: Replica) -> Self {
        let state = replica.log_state();
        let last = state.last.map_or(0, |mark| mark.index);
        let first = state.purged.map_or(0, |mark| mark.index + 1);
        // Writes that follow a `Grow` entry may address the new blocks, even if the entry is
        // uncommitted.
        for record in replica.records_without_data(first..last + 1) {
            expect_growth(&replica, &record);
        }
        let directory = Directory::new(replica.pool().id());
        Self {
            replica,
            directory,
            appended: Arc::new(watch::Sender::new(last)),
            unreadable: watch::Sender::default(),
            repair_wait: Arc::default(),
            early: Arc::new(EarlyAcks::new(last)),
            reservation: Reservation::default(),
        }
    }

    pub(crate) fn early_acks(&self) -> Arc<EarlyAcks> {
        self.early.clone()
    }

    pub(crate) fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Sets the peers used for read repair.
    #[must_use]
    pub fn beside(self, directory: Directory) -> Self {
        Self { directory, ..self }
    }

    /// The index of the entry that was appended last.
    pub fn appended(&self) -> watch::Receiver<u64> {
        self.appended.subscribe()
    }

    /// An entry that is corrupt here and whose payload no other replica still has; 0 if none.
    /// Followers that need it are rebuilt instead: `group/compaction.rs` purges the log up to it,
    /// and `replication/pipeline.rs` ends the streams that read it.
    pub fn unreadable(&self) -> watch::Sender<u64> {
        self.unreadable.clone()
    }

    fn bounds(&self, range: &impl RangeBounds<u64>) -> (u64, u64) {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        let state = self.replica.log_state();
        let first = state.purged.map_or(0, |mark| mark.index + 1);
        let next = state.last.map_or(0, |mark| mark.index + 1);
        (start.max(first), end.min(next))
    }

    /// Reads entries for a follower. An entry that is damaged on every replica must not stop this
    /// member, because the volume may have overwritten its blocks since.
    async fn read_for_follower(&self, start: u64, mut end: u64) -> Result<Vec<LogRecord>, PoolError> {
        let read = |end| self.replica.read_log(start..end, REPLICATE_BYTES);
        // Return the entries before a damaged entry first. Only the damaged entry is requested from
        // other pools, one of which may be down.
        loop {
            match read(end).await {
                Err(PoolError::Corrupt { .. }) if end > start + 1 => end = start + (end - start) / 2,
                Err(PoolError::Corrupt { .. }) => break,
                result => return result,
            }
        }
        let deadline = self.repair_deadline(start);
        loop {
            match with_repair(&self.replica, &self.directory, || read(end)).await {
                Err(error @ PoolError::Corrupt { .. })
                    if self.replica.applied().is_some_and(|mark| mark.index >= start) =>
                {
                    tracing::warn!(volume = %self.replica.volume(), entry = start, %error, "log entry unreadable; lagging followers will be rebuilt");
                    self.unreadable.send_replace(start);
                    // The replication stream ends meanwhile, and cancels this read.
                    tokio::time::sleep(PURGE_WAIT).await;
                    return Err(error);
                }
                Err(PoolError::Corrupt { .. }) if Instant::now() < deadline => tokio::time::sleep(REPAIR_POLL).await,
                Err(PoolError::Corrupt { .. }) => {
                    #[cfg(feature = "sim")]
                    crate::model::planted::RarePath::SentDamagedEntry.reach();
                    return self.replica.read_damaged_entry(start).await;
                }
                result => return result,
            }
        }
    }

    fn repair_deadline(&self, index: u64) -> Instant {
        let entry = self.replica.log_mark(index).as_ref().map(log_id_of);
        let fresh = Instant::now() + REPAIR_WAIT;
        // An applied entry is never sent with a placeholder, and must not displace the one that waits.
        if self.replica.applied().is_some_and(|mark| mark.index >= index) {
            return fresh;
        }
        let mut wait = self.repair_wait.lock().unwrap_or_else(PoisonError::into_inner);
        let deadline = wait.filter(|(waiting, _)| *waiting == entry).map_or(fresh, |(_, deadline)| deadline);
        *wait = Some((entry, deadline));
        deadline
    }

    /// The first chunk of a range, without write payloads, which the state machine does not need. A
    /// damaged block therefore fails only the reads of that block, and not the member's startup.
    fn read_chunk(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let records = self.replica.records_without_payload(start..end, CHUNK_ENTRIES);
        if records.is_empty() && start < end {
            return Err(io::Error::other(format!("entry {start} is no longer in the log")));
        }
        records.into_iter().map(|record| entry_of(record).map_err(io::Error::other)).collect()
    }
}

fn expect_growth(replica: &Replica, record: &LogRecord) {
    if let Some(blocks) = growth_in(record) {
        replica.expect_capacity(blocks);
    }
}

/// Converts a pool error for openraft, which then stops the member. A log that cannot be read or
/// written must not acknowledge anything.
pub fn to_io(error: PoolError) -> io::Error {
    io::Error::other(error)
}

impl RaftLogReader<Config> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (mut start, end) = self.bounds(&range);
        let mut entries = Vec::new();
        while start < end {
            let chunk = self.read_chunk(start, end)?;
            let Some(last) = chunk.last() else { break };
            start = last.log_id.index + 1;
            entries.extend(chunk);
        }
        Ok(entries)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let (first, end) = self.bounds(&(start..end));
        #[cfg(feature = "sim")]
        if first > start {
            crate::model::planted::RarePath::StreamOutlivedPurge.reach();
        }
        // openraft purges nothing that a stream may read. Even so, a stream must never skip entries.
        if first > start || start >= end {
            return Ok(Vec::new());
        }
        let records = self.read_for_follower(start, end).await.map_err(to_io)?;
        records.into_iter().map(|record| entry_of(record).map_err(io::Error::other)).collect()
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        self.replica.hard_state().map(|bytes| decode_vote(&bytes).map_err(io::Error::other)).transpose()
    }
}

impl RaftLogStorage<Config> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Config>, io::Error> {
        let state = self.replica.log_state();
        Ok(LogState {
            last_purged_log_id: state.purged.as_ref().map(log_id_of),
            last_log_id: state.last.as_ref().map(log_id_of),
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        #[cfg(feature = "sim")]
        if crate::model::planted::Safeguard::ReservedTerms.is_disabled() {
            return self.replica.save_hard_state(encode_vote(vote)).await.map_err(to_io);
        }
        // openraft takes a saved vote as proof that all earlier entries are durable too.
        let log = self.replica.log_state();
        if self.reservation.covers(vote) && log.durable >= log.last.map(|last| last.index) {
            return Ok(());
        }
        let started = Instant::now();
        let stored = self.reservation.vote_to_store(*vote, self.replica.pool().latency().write, started);
        self.replica.save_hard_state(encode_vote(&stored)).await.map_err(to_io)?;
        self.reservation.record(*vote, stored, started.elapsed(), Instant::now());
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed {
            self.replica.note_committed(mark_of(&committed));
            self.early.committed(committed, || self.replica.log_state().durable.unwrap_or(0));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        if self.replica.is_rebuilding() || self.replica.doubtful_from().is_some() {
            return Ok(self.replica.applied().as_ref().map(log_id_of));
        }
        // Entries applied before a restart were committed, even if the latest commit index was
        // lost.
        let committed = self.replica.committed().max_by_index(self.replica.applied());
        // The commit index is recorded before its entry is durable, so a crash may have lost the
        // entry. All remaining entries are then committed.
        let last = self.replica.log_state().last;
        let is_in_log = |mark: &LogMark| last.is_some_and(|last| mark.index <= last.index);
        Ok(committed.filter(is_in_log).or(last.filter(|_| committed.is_some())).as_ref().map(log_id_of))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Config>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().inspect(|entry| self.early.appending(std::slice::from_ref(entry)));
        let records: Vec<LogRecord> = entries.map(record_of).collect();
        records.iter().for_each(|record| expect_growth(&self.replica, record));
        let last = records.last().map(|record| record.mark.index);
        if let Some(first) = records.first() {
            let started = tokio::time::Instant::now();
            while self.replica.awaits_image(first.mark.index) && started.elapsed() < INSTALL_TIMEOUT {
                tokio::time::sleep(INSTALL_POLL).await;
            }
        }
        let done: Box<dyn FnOnce(Result<(), PoolError>) + Send> =
            Box::new(move |result| callback.io_completed(result.map_err(to_io)));
        #[cfg(feature = "sim")]
        let done: Box<dyn FnOnce(_) + Send> = if crate::model::planted::Bug::EarlyAck.is_planted() {
            done(Ok(()));
            Box::new(drop)
        } else {
            done
        };
        match self.replica.try_append(records, done).map_err(to_io)? {
            None => {}
            Some(append) if self.replica.pool().is_manual() => append.wait().map_err(to_io)?,
            Some(append) => {
                // The pool must preallocate or free space first. Other groups and their heartbeats need
                // this thread meanwhile.
                let append = tokio::task::spawn_blocking(move || append.wait());
                append.await.map_err(io::Error::other)?.map_err(to_io)?;
            }
        }
        last.into_iter().for_each(|last| _ = self.appended.send_replace(last));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        self.early.truncated();
        self.replica.truncate_after(last.map(|id| id.index)).await.map_err(to_io)
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        self.replica.purge(mark_of(&upto)).map_err(to_io)?;
        self.unreadable.send_if_modified(|entry| (1..=upto.index).contains(entry) && std::mem::take(entry) > 0);
        Ok(())
    }
}

trait MaxByIndex {
    fn max_by_index(self, other: Self) -> Self;
}

impl MaxByIndex for Option<ballast_pool::LogMark> {
    fn max_by_index(self, other: Self) -> Self {
        match (self, other) {
            (Some(a), Some(b)) => Some(if a.index >= b.index { a } else { b }),
            (a, b) => a.or(b),
        }
    }
}
