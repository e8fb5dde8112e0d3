//! The state shared by the handle, connections and watches.

use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_test_support::Rng;
use serde_json::Value;
use tokio::sync::watch;

use crate::faults::Plan;
use crate::kinds::Kind;
use crate::route::Verb;
use crate::store::Store;

/// Whether a client reaches the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Link {
    Up,
    /// The client has crashed: its requests are not executed and get no response.
    Frozen,
    /// The server cannot be reached: requests fail at once.
    Cut,
}

pub(crate) struct LinkState {
    pub(crate) name: String,
    pub(crate) link: Link,
}

/// A logged request and its outcome.
#[derive(Clone, Debug, PartialEq)]
pub struct LogEntry {
    /// The name of the client's connection.
    pub connection: String,
    /// The operation.
    pub verb: Verb,
    /// The resource kind.
    pub kind: Kind,
    /// `None` for all namespaces, or for a cluster-scoped kind.
    pub namespace: Option<String>,
    /// The object name, or `None` for a collection.
    pub name: Option<String>,
    /// Whether the request was for the `status` subresource.
    pub status: bool,
    /// The request body, or null.
    pub body: Value,
    /// The status code that the client received, or `None` if there was no response.
    pub code: Option<u16>,
    /// Whether the server executed the request successfully.
    pub applied: bool,
}

pub(crate) struct State {
    pub(crate) store: Store,
    pub(crate) plan: Plan,
    /// Used for faults only. The store has its own generator, so that fault decisions do not change generated names.
    pub(crate) random: Rng,
    pub(crate) links: Vec<LinkState>,
    pub(crate) log: Vec<LogEntry>,
    pub(crate) watch_round: u64,
    pub(crate) watches_held: bool,
    pub(crate) watch_delay: Duration,
    pub(crate) lose_events: usize,
    /// The continue token, revision and remaining items of each paginated list.
    pub(crate) pages: Vec<(String, u64, Vec<Value>)>,
}

pub(crate) struct Inner {
    state: Mutex<State>,
    /// Incremented on every state change, to wake waiting watches and tests.
    pub(crate) ticks: watch::Sender<u64>,
}

#[derive(Clone)]
pub(crate) struct Shared(Arc<Inner>);

impl Deref for Shared {
    type Target = Inner;

    fn deref(&self) -> &Inner {
        &self.0
    }
}

impl Shared {
    pub(crate) fn new(state: State) -> Self {
        Self(Arc::new(Inner { state: Mutex::new(state), ticks: watch::Sender::new(0) }))
    }
}

impl Inner {
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state and wakes all waiters.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.lock());
        self.ticks.send_modify(|tick| *tick += 1);
        result
    }
}
