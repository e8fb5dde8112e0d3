//! Reports the timing of a request to the leader to the caller of a block device.
//!
//! A task-local value carries it, so the `BlockDevice` trait needs no parameter for it.

use std::cell::Cell;
use std::future::Future;
use std::time::Instant;

/// The timing of one request to the leader and its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exchange {
    /// When the request was last sent.
    pub sent: Instant,
    /// When the response arrived.
    pub answered: Instant,
}

tokio::task_local! {
    /// The latest exchange of the command that is being polled.
    static EXCHANGE: Cell<Option<Exchange>>;
}

/// Runs a command. Returns its output and the exchange that completed last, if any.
pub async fn traced<F: Future>(command: F) -> (F::Output, Option<Exchange>) {
    let with_exchange = async {
        let output = command.await;
        (output, EXCHANGE.with(Cell::get))
    };
    EXCHANGE.scope(Cell::new(None), with_exchange).await
}

/// Records an exchange for the command that is being polled. Does nothing outside [`traced`].
#[inline]
pub fn leader_answered(exchange: Exchange) {
    _ = EXCHANGE.try_with(|last| {
        if last.get().is_none_or(|last| last.answered <= exchange.answered) {
            last.set(Some(exchange));
        }
    });
}
