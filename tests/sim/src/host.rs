//! A process with its own clock. Dropping it kills the process.

use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::time::{advance, sleep};

pub(crate) struct Host {
    pub runtime: Runtime,
    /// The speed of its clock.
    pub percent: u64,
    /// It does not run before this time, as under SIGSTOP, but its clock does.
    pub paused_until: u64,
    /// Time that its clock has yet to show, in hundredths of a millisecond.
    owed: u64,
    was_paused: bool,
}

impl Host {
    pub(crate) fn new() -> Self {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        Self { runtime, percent: 100, paused_until: 0, owed: 0, was_paused: false }
    }

    /// Runs the `millis` before `now`. `false`: it is paused.
    pub(crate) fn run(&mut self, now: u64, millis: u64) -> bool {
        self.owed += millis * self.percent;
        let jumps = std::mem::replace(&mut self.was_paused, now < self.paused_until);
        if !self.was_paused {
            let time = Duration::from_millis(self.owed / 100);
            self.owed %= 100;
            self.runtime.block_on(async { if jumps { advance(time).await } else { sleep(time).await } });
        }
        !self.was_paused
    }
}
