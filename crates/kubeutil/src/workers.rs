//! Limits a controller's concurrency without starving any object.
//!
//! kube's own limit takes waiting objects in the order of a hash table. While it is saturated, the first
//! ones are requeued before the last get a turn, so those may never run. Controllers therefore run without
//! that limit, and wait here. kube starts at most one reconciliation per object, which bounds the queue.

use tokio::sync::{Semaphore, SemaphorePermit};

/// An object's place in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Priority {
    /// Waits for earlier urgent work, and for at most one routine reconciliation per worker.
    Urgent,
    /// A periodic check.
    Routine,
}

/// A fixed number of workers, handed out in order of arrival within each priority.
#[derive(Debug)]
pub struct Workers {
    all: Semaphore,
    routine: Semaphore,
}

/// Occupies a worker until it is dropped.
#[derive(Debug)]
pub struct Turn<'a> {
    _worker: SemaphorePermit<'a>,
    _routine: Option<SemaphorePermit<'a>>,
}

impl Workers {
    /// There is always at least one worker.
    pub fn new(count: usize) -> Self {
        let count = count.clamp(1, Semaphore::MAX_PERMITS);
        Self { all: Semaphore::new(count), routine: Semaphore::new(count) }
    }

    /// Waits for a worker; `None` after [`Self::close`]. The object may have changed meanwhile.
    pub async fn turn(&self, priority: Priority) -> Option<Turn<'_>> {
        let routine = match priority {
            Priority::Urgent => None,
            Priority::Routine => Some(self.routine.acquire().await.ok()?),
        };
        Some(Turn { _worker: self.all.acquire().await.ok()?, _routine: routine })
    }

    /// Refuses all waiting and later work, for a shutdown.
    pub fn close(&self) {
        self.routine.close();
        self.all.close();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::future::join_all;
    use tokio::time::{Instant, sleep};

    use super::Priority::{Routine, Urgent};
    use super::*;

    /// The second in which each job starts, if each takes one.
    async fn starts(workers: &Workers, jobs: &[Priority]) -> Vec<Option<u64>> {
        let begun = Instant::now();
        let run = async |priority: &Priority| {
            let _turn = workers.turn(*priority).await?;
            let second = begun.elapsed().as_secs();
            sleep(Duration::from_secs(1)).await;
            Some(second)
        };
        join_all(jobs.iter().map(run)).await
    }

    #[tokio::test(start_paused = true)]
    async fn urgent_work_overtakes_a_routine_backlog_but_not_all_of_it() {
        let workers = Workers::new(1);
        assert_eq!(starts(&workers, &[Routine, Routine, Routine, Urgent]).await, [0, 2, 3, 1].map(Some));
        assert_eq!(starts(&workers, &[Urgent, Routine, Urgent]).await, [0, 1, 2].map(Some));
    }

    #[tokio::test(start_paused = true)]
    async fn closing_refuses_only_the_work_that_waits() {
        let workers = Workers::new(1);
        let close = async {
            sleep(Duration::from_millis(500)).await;
            workers.close();
        };
        assert_eq!(tokio::join!(starts(&workers, &[Routine, Routine, Urgent]), close).0, [Some(0), None, None]);
    }
}
