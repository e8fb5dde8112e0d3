//! One connection's place among those of its listener.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, Sleep, sleep};

use super::table::{Admission, Table};

type Evictor = oneshot::Sender<Infallible>;

/// What an acceptor and its slots share.
pub(super) struct Shared {
    table: Mutex<Table<Evictor>>,
    pub(super) released: Notify,
}

impl Shared {
    pub(super) fn new(table: Table<Evictor>) -> Self {
        Self { table: Mutex::new(table), released: Notify::new() }
    }

    fn table(&self) -> MutexGuard<'_, Table<Evictor>> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn evict(&self) {
        self.table().evict(Instant::now());
    }
}

/// Why a connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Expired {
    /// The handshake deadline has passed.
    #[error("the handshake timed out")]
    Deadline,
    /// The listener is at its limit, and a newer connection needs the slot.
    #[error("evicted by a newer connection")]
    Evicted,
}

impl From<Expired> for io::Error {
    fn from(expired: Expired) -> Self {
        Self::new(io::ErrorKind::ConnectionAborted, expired)
    }
}

/// Counts a connection until it is dropped.
pub struct Slot {
    shared: Arc<Shared>,
    id: u64,
    deadline: Option<Pin<Box<Sleep>>>,
    eviction: Option<oneshot::Receiver<Infallible>>,
    expired: Option<Expired>,
}

impl Slot {
    pub(super) fn admit(shared: &Arc<Shared>, handshake: Duration) -> Result<Self, Admission> {
        let (evictor, eviction) = oneshot::channel();
        let id = shared.table().admit(Instant::now(), evictor)?;
        let deadline = Some(Box::pin(sleep(handshake)));
        Ok(Self { shared: shared.clone(), id, deadline, eviction: Some(eviction), expired: None })
    }

    /// The handshake is complete, but the client has shown no credentials. It can still be evicted.
    pub fn set_anonymous(&mut self) {
        if self.deadline.take().is_some() {
            self.shared.table().set_anonymous(self.id);
        }
    }

    /// The client is authorized. From now on the slot does not expire, unless it has already.
    pub fn set_trusted(&mut self) {
        if self.eviction.take().is_some() {
            self.deadline = None;
            self.shared.table().set_trusted(self.id);
        }
    }

    /// Resolves when the connection must be closed.
    pub async fn expired(&mut self) -> Expired {
        std::future::poll_fn(|cx| self.poll_expired(cx)).await
    }

    /// Runs a step of the handshake, unless the slot expires first.
    pub async fn guard<T>(&mut self, step: impl Future<Output = T>) -> Result<T, Expired> {
        tokio::select! {
            biased;
            done = step => Ok(done),
            expired = self.expired() => Err(expired),
        }
    }

    pub(super) fn poll_expired(&mut self, cx: &mut Context<'_>) -> Poll<Expired> {
        if self.expired.is_none() {
            if self.eviction.as_mut().is_some_and(|eviction| Pin::new(eviction).poll(cx).is_ready()) {
                self.expired = Some(Expired::Evicted);
            } else if self.deadline.as_mut().is_some_and(|deadline| deadline.as_mut().poll(cx).is_ready()) {
                self.expired = Some(Expired::Deadline);
            }
        }
        self.expired.map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.shared.table().release(self.id);
        self.shared.released.notify_one();
    }
}
