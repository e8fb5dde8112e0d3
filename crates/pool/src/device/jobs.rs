//! Runs blocking device work on pool threads, so that it never blocks a caller's executor.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use crate::device::threads::Threads;

type Job = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    idle: usize,
    started: usize,
    closed: bool,
}

/// A queue of blocking work; threads are started when they are needed, up to a limit.
#[derive(Clone)]
pub(crate) struct Jobs {
    shared: Arc<(Mutex<Queue>, Condvar)>,
    name: &'static str,
    limit: usize,
    threads: Arc<Threads>,
}

impl Jobs {
    pub(crate) fn new(name: &'static str, limit: usize, threads: Arc<Threads>) -> Self {
        Self { shared: Arc::default(), name, limit, threads }
    }

    /// Runs the job on a worker thread. After [`Jobs::close`], or if no thread can be started, it
    /// runs on the calling thread.
    pub(crate) fn run(&self, job: impl FnOnce() + Send + 'static) {
        let mut queue = self.shared.0.lock().unwrap_or_else(PoisonError::into_inner);
        if queue.closed {
            drop(queue);
            return job();
        }
        queue.jobs.push_back(Box::new(job));
        if queue.idle < queue.jobs.len() && queue.started < self.limit {
            let shared = Arc::clone(&self.shared);
            match self.threads.spawn(self.name, move || work(&shared)) {
                Ok(_) => queue.started += 1,
                Err(_) if queue.started == 0 => {
                    let job = queue.jobs.pop_back();
                    drop(queue);
                    if let Some(job) = job {
                        job();
                    }
                    return;
                }
                Err(_) => {}
            }
        }
        // Busy workers check the queue before they sleep. Unlock first, because the woken worker
        // needs the lock.
        let has_idle = queue.idle > 0;
        drop(queue);
        if has_idle {
            self.shared.1.notify_one();
        }
    }

    /// The threads exit when the queue is empty.
    pub(crate) fn close(&self) {
        self.shared.0.lock().unwrap_or_else(PoisonError::into_inner).closed = true;
        self.shared.1.notify_all();
    }
}

fn work(shared: &(Mutex<Queue>, Condvar)) {
    let mut queue = shared.0.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        if let Some(job) = queue.jobs.pop_front() {
            drop(queue);
            job();
            queue = shared.0.lock().unwrap_or_else(PoisonError::into_inner);
        } else if queue.closed {
            return;
        } else {
            queue.idle += 1;
            queue = shared.1.wait(queue).unwrap_or_else(PoisonError::into_inner);
            queue.idle -= 1;
        }
    }
}
