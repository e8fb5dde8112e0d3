//! Reads the metadata into the page cache after a pool is opened.
//!
//! Otherwise each first read of a leaf would wait for the device twice, which in a large volume goes on
//! for hours. The thread requests kernel readahead in device order, with pauses, and then exits. Errors
//! are ignored here; the reads that need the data report them.

use std::time::{Duration, Instant};

use crate::engine::Engine;

/// Bytes per readahead request.
const PIECE: u64 = 1 << 20;
/// The pause after a piece, as a multiple of its read time: on idle devices, and on busy ones.
const PAUSE_IDLE: u32 = 1;
const PAUSE_BUSY: u32 = 3;
/// The polling interval and the timeout for one piece.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_millis(200);
/// The longest that closing the pool waits for this thread.
const SLICE: Duration = Duration::from_millis(50);

pub(crate) fn thread(engine: &Engine) {
    let (begun, mut bytes) = (Instant::now(), 0);
    for (device, space) in engine.meta.space() {
        for at in space.clone().step_by(PIECE as usize) {
            let (begun, end) = (Instant::now(), (at + PIECE).min(space.end));
            device.raw().read_ahead(at, end - at);
            let mut last = [0; 512];
            while begun.elapsed() < TIMEOUT && !device.raw().try_read_at(end - 512, &mut last).unwrap_or(true) {
                if !pause(engine, POLL_INTERVAL) {
                    return;
                }
            }
            bytes += end - at;
            let is_busy = engine.devices.iter().any(|device| device.in_flight.any());
            if !pause(engine, begun.elapsed() * if is_busy { PAUSE_BUSY } else { PAUSE_IDLE }) {
                return;
            }
        }
    }
    let seconds = begun.elapsed().as_secs();
    if seconds > 0 {
        tracing::info!(mib = bytes >> 20, seconds, "metadata read ahead");
    }
}

/// Sleeps for `time`. Returns `false` if the pool is closing.
fn pause(engine: &Engine, mut time: Duration) -> bool {
    loop {
        {
            let state = engine.state();
            if state.check().is_err() {
                return false;
            }
        }
        if time.is_zero() {
            return true;
        }
        let slice = time.min(SLICE);
        std::thread::sleep(slice);
        time -= slice;
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::ops::Range;
    use std::sync::{Arc, Mutex};

    use super::*;
    use crate::device::Device;
    use crate::sim::SimDisks;
    use crate::testing::{replica, run, wait, writes};
    use crate::{OpenOptions, Pool, PoolConfig};

    /// A device that records readahead requests.
    #[derive(Debug)]
    struct RecordingDevice(Arc<dyn Device>, Mutex<Vec<Range<u64>>>);

    impl Device for RecordingDevice {
        fn name(&self) -> String {
            self.0.name()
        }
        fn len(&self) -> u64 {
            self.0.len()
        }
        fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
            self.0.read_at(offset, buf)
        }
        fn try_read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<bool> {
            self.0.read_at(offset, buf).map(|()| true)
        }
        fn read_ahead(&self, offset: u64, len: u64) {
            self.1.lock().unwrap().push(offset..offset + len);
        }
        fn write_many(&self, writes: &[(u64, &[u8])]) -> io::Result<()> {
            self.0.write_many(writes)
        }
        fn flush(&self) -> io::Result<()> {
            self.0.flush()
        }
    }

    #[test]
    fn all_metadata_is_read_ahead_unless_the_pool_is_closing() {
        let device = Arc::new(RecordingDevice(SimDisks::new(&[1 << 30]).devices().remove(0), Mutex::default()));
        let config = PoolConfig { name: String::from("test"), journal_bytes: Some(16 << 20), ..PoolConfig::default() };
        Pool::create_on(&[Arc::clone(&device) as Arc<dyn Device>], &config).unwrap();
        let options = OpenOptions { manual: true, ..OpenOptions::default() };
        let pool = Pool::open_on(vec![Arc::clone(&device) as Arc<dyn Device>], options).unwrap();
        let one = replica(&pool, 1, 500);
        run(&pool, &one, writes(500, 1));
        wait(pool.checkpoint()).unwrap();
        let requested = || std::mem::take(&mut *device.1.lock().unwrap());
        thread(pool.engine());
        let (all, space) = (requested(), pool.engine().meta.space());
        assert!(all.windows(2).all(|two| two[0].end == two[1].start), "{all:?}");
        assert_eq!((all[0].start, all[all.len() - 1].end), (space[0].1.start, space[0].1.end));
        pool.engine().state().drain(Box::new(drop));
        thread(pool.engine());
        assert_eq!(requested().len(), 1);
    }
}
