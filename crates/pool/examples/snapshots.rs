//! Measures what snapshots cost a busy volume: write latency in the second before and the second
//! after each one starts, and the duration of the snapshot itself.
//!
//!     cargo run --release -p ballast-pool --example snapshots -- FILE [SNAPSHOTS] [SECONDS] [DEPTH]
//!
//! FILE is created as a sparse file of 16 GiB, and removed afterwards. Writes are 4 KiB, DEPTH at a
//! time, at random offsets within 4 GiB that were written before. A snapshot is taken every SECONDS
//! seconds. If that is at least four, the column `without` is the same ratio for two seconds
//! without a snapshot, which shows the noise.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use ballast_api::{BLOCK_SIZE, BlockCount, Lba, SnapshotId, VolumeId};
use ballast_pool::{
    DeviceConfig, LogMark, LogOp, LogRecord, OpenOptions, Pool, PoolConfig, PoolError, Replica, ReplicaConfig,
};
use ballast_test_support::Rng;
use bytes::Bytes;

const VOLUME_BLOCKS: u64 = 1 << 20;

type Error = Box<dyn std::error::Error>;

/// Serializes writers, so that entries are appended in the order of their indices.
struct Writer {
    replica: Replica,
    next: Mutex<u64>,
    random: Mutex<Rng>,
}

impl Writer {
    fn random(&self) -> u64 {
        self.random.lock().unwrap_or_else(std::sync::PoisonError::into_inner).next_u64()
    }

    /// Appends, waits until it is durable, applies.
    fn put(&self, op: LogOp) -> Result<(), Error> {
        let (tx, rx) = mpsc::channel();
        let done = Box::new(move |result: Result<(), PoolError>| drop(tx.send(result)));
        let index = {
            let mut next = self.next.lock().map_err(|_| "a writer panicked")?;
            let mark = LogMark { index: *next, tag: [0; 16] };
            self.replica.append(vec![LogRecord { mark, header: Bytes::new(), op }], done)?;
            *next += 1;
            *next - 1
        };
        rx.recv()??;
        // Applies are serialized too. The first thread to get here also applies the earlier
        // entries.
        let _next = self.next.lock().map_err(|_| "a writer panicked")?;
        if self.replica.applied().is_none_or(|mark| mark.index < index) {
            wait(self.replica.apply(index, &[], None))?;
        }
        if let Some(mark) = *self.replica.checkpointed().borrow()
            && index.is_multiple_of(4096)
        {
            self.replica.purge(mark)?;
        }
        Ok(())
    }

    fn write(&self, blocks: u64, lba: u64) -> Result<(), Error> {
        let payload = Bytes::from(vec![self.random() as u8; blocks as usize * BLOCK_SIZE]);
        let crcs: Arc<[u32]> = payload.as_chunks::<BLOCK_SIZE>().0.iter().map(|block| crc32fast::hash(block)).collect();
        self.put(LogOp::Write { lba: Lba(lba), crcs, payload })
    }
}

fn wait<T>(future: impl Future<Output = Result<T, PoolError>>) -> Result<T, Error> {
    Ok(tokio::runtime::Builder::new_current_thread().build()?.block_on(future)?)
}

/// A latency percentile of the writes that started in these seconds.
fn percentile(times: &[(Instant, Duration)], seconds: &[Instant], share: f64) -> Duration {
    let is_in = |at: &Instant| seconds.iter().any(|from| (*from..*from + Duration::from_secs(1)).contains(at));
    let mut found: Vec<Duration> = times.iter().filter(|(at, _)| is_in(at)).map(|(_, time)| *time).collect();
    found.sort_unstable();
    found.get(((found.len() as f64 * share) as usize).min(found.len().saturating_sub(1))).copied().unwrap_or_default()
}

fn main() -> Result<(), Error> {
    let mut arguments = std::env::args().skip(1);
    let path = std::path::PathBuf::from(arguments.next().ok_or("say which file to make")?);
    let snapshots: u32 = arguments.next().map_or(Ok(20), |text| text.parse())?;
    let every: u64 = arguments.next().map_or(Ok(5), |text| text.parse())?;
    let depth: usize = arguments.next().map_or(Ok(16), |text| text.parse())?;
    let devices = vec![DeviceConfig { path: path.clone(), size: Some(16 << 30) }];
    Pool::create(&PoolConfig { name: String::from("bench"), devices, ..PoolConfig::default() })?;
    let pool = Pool::open(std::slice::from_ref(&path), OpenOptions::default())?;
    let config = ReplicaConfig { blocks: BlockCount(VOLUME_BLOCKS), user: Bytes::new() };
    let replica = wait(pool.create_replica(VolumeId::random(), config))?;
    let writer = Arc::new(Writer { replica, next: Mutex::new(1), random: Mutex::new(Rng::new(1)) });
    for lba in (0..VOLUME_BLOCKS).step_by(256) {
        writer.write(256, lba)?;
    }
    println!(
        "{:>10} {:>12} {:>12} {:>12} {:>12} {:>12}",
        "snapshot", "took", "p99 before", "p99 with", "ratio", "without"
    );
    let times: Arc<Mutex<Vec<(Instant, Duration)>>> = Arc::default();
    let stop = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let threads: Vec<_> = (0..depth)
        .map(|_| {
            let (writer, times, stop) = (Arc::clone(&writer), Arc::clone(&times), Arc::clone(&stop));
            std::thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    let start = Instant::now();
                    if let Err(error) = writer.write(1, writer.random() % VOLUME_BLOCKS) {
                        return eprintln!("{error}");
                    }
                    if let Ok(mut times) = times.lock() {
                        times.push((start, start.elapsed()));
                    }
                }
            })
        })
        .collect();
    std::thread::sleep(Duration::from_secs(2));
    let (mut ratios, mut taken) = (Vec::new(), Vec::new());
    for number in 1..=snapshots {
        std::thread::sleep(Duration::from_secs(every.max(2) - 1));
        let at = Instant::now();
        writer.put(LogOp::Snapshot(SnapshotId::random()))?;
        let took = at.elapsed();
        std::thread::sleep(Duration::from_secs(1));
        let times = times.lock().map_err(|_| "a writer panicked")?;
        taken.push(at);
        let second = |from: Instant| percentile(&times, &[from], 0.99);
        let (before, with) = (second(at - Duration::from_secs(1)), second(at));
        let ratio = with.as_secs_f64() / before.as_secs_f64();
        ratios.push(ratio);
        let without = before.as_secs_f64() / second(at - Duration::from_secs(2)).as_secs_f64();
        println!("{number:>10} {took:>12.2?} {before:>12.2?} {with:>12.2?} {ratio:>12.2} {without:>12.2}");
    }
    stop.store(true, Ordering::Relaxed);
    threads.into_iter().for_each(|thread| drop(thread.join()));
    ratios.sort_by(f64::total_cmp);
    println!("ratio: median {:.2}, worst {:.2}", ratios[ratios.len() / 2], ratios[ratios.len() - 1]);
    {
        let times = times.lock().map_err(|_| "a writer panicked")?;
        let seconds = |before: u64| {
            let seconds: Vec<Instant> = taken.iter().map(|at| *at - Duration::from_secs(before)).collect();
            percentile(&times, &seconds, 0.99)
        };
        let (earlier, before, with) = (seconds(2), seconds(1), seconds(0));
        println!(
            "all these seconds together: p99 before {before:.2?}, with a snapshot {with:.2?}, ratio {:.2}; without {:.2}",
            with.as_secs_f64() / before.as_secs_f64(),
            before.as_secs_f64() / earlier.as_secs_f64()
        );
    }
    println!("held by snapshots: {} MiB", writer.replica.usage().snapshots >> 8);
    pool.close()?;
    std::fs::remove_file(path)?;
    Ok(())
}
