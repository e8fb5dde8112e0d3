//! Measures how memory use, reads, writes and startup scale with the size of a pool's maps.
//!
//! ```text
//! pool_scale make FILE [--mapped-gib 1024] [--pool-gib 1100]
//! pool_scale fill DISK [--disk OTHER]
//! pool_scale beside FILE SMALL [--disk OTHER] [--reads 40000] [--warm 0] [--ahead 1]
//! pool_scale run FILE [--disk OTHER] [--reads 100000] [--writes 200000] [--blocks 1] [--tail 0] [--warm 0]
//! ```
//! * `make` maps a whole volume as random 4 KiB writes would, without performing them
//!   (`Pool::map_at_random`). FILE holds the labels, metadata and journal. Payload is dropped and
//!   reads as zeroes, so only the pool's own cost is measured.
//! * `run` opens the pool, reads and writes at random, and reopens it after a crash with `--tail`
//!   writes in the journal. `--blocks` is the size of a write.
//! * `beside` reads from two pools alternately. `--ahead 0` disables metadata readahead, so that
//!   nearly every leaf of a large map comes from the device.
//! * `fill` is like `make`, for the volume of a pool that `ballast up` created. With `--disk` it
//!   also creates the payload, as reflinks of OTHER. That file must hold zeroes, on a file system
//!   that shares blocks between files, such as XFS.
//!
//! With `--disk`, each payload read of `run` and `beside` also reads 4 KiB at a random offset of
//! OTHER, a large file without holes. Like the pool's own reads, this goes through the page cache,
//! which holds almost none of that file. FILE starts uncached, or fully cached with `--warm 1`.

use std::fs::{File, OpenOptions as FileOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use ballast_api::{BLOCK_SIZE, BlockCount, Lba, VolumeId};
use ballast_pool::{Device, LogMark, LogOp, LogRecord, OpenOptions, Pool, PoolConfig, Replica, ReplicaConfig};
use ballast_test_support::Rng;
use bytes::Bytes;

type Failure = Box<dyn std::error::Error>;

const JOURNAL: u64 = 256 << 20;

/// A device that stores everything except payload.
#[derive(Debug)]
struct PayloadSink {
    file: File,
    len: u64,
    payload_from: u64,
    /// A file that is read to incur a disk's latency, and its size in blocks.
    disk: Option<(File, u64)>,
    reads: AtomicU64,
    reads_ahead: bool,
}

/// The other file is evicted from the page cache after this many reads.
const EVICT_EVERY: u64 = 256;

impl PayloadSink {
    fn open(path: &str, disk: Option<&str>) -> io::Result<Self> {
        let file = FileOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        let len = file.metadata()?.len();
        // The pool reads its own files with the same advice.
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Random)?;
        let disk = disk.map(|path| {
            let file = File::open(path)?;
            rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Random)?;
            let blocks = file.metadata()?.blocks() / 8;
            Ok::<_, io::Error>((file, blocks))
        });
        let payload_from = (1 << 20) + meta_bytes(len) + JOURNAL;
        Ok(Self { file, len, payload_from, disk: disk.transpose()?, reads: AtomicU64::new(0), reads_ahead: true })
    }

    /// The offset in the other file that stands in for the payload at `offset`.
    fn stand_in_offset(&self, offset: u64, blocks: u64) -> u64 {
        ((offset / 4096).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16) % blocks * 4096
    }
}

/// The metadata size of a pool of `len` bytes.
fn meta_bytes(len: u64) -> u64 {
    (len / 48).next_power_of_two().max(64 << 20) + (1 << 20)
}

impl Device for PayloadSink {
    fn name(&self) -> String {
        String::from("swallow")
    }

    fn len(&self) -> u64 {
        self.len
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        if offset >= self.payload_from {
            buf.fill(0);
            let Some((disk, blocks)) = &self.disk else { return Ok(()) };
            if self.reads.fetch_add(1, Ordering::Relaxed).is_multiple_of(EVICT_EVERY) {
                rustix::fs::fadvise(disk, 0, None, rustix::fs::Advice::DontNeed)?;
            }
            disk.read_exact_at(buf, self.stand_in_offset(offset, *blocks))?;
            buf.fill(0);
            return Ok(());
        }
        self.file.read_exact_at(buf, offset)
    }

    fn read_ahead(&self, offset: u64, len: u64) {
        if self.reads_ahead {
            let _ =
                rustix::fs::fadvise(&self.file, offset, std::num::NonZeroU64::new(len), rustix::fs::Advice::WillNeed);
        }
    }

    fn try_read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<bool> {
        let (file, at) = match &self.disk {
            _ if offset < self.payload_from => (&self.file, offset),
            Some((disk, blocks)) => (disk, self.stand_in_offset(offset, *blocks)),
            None => return self.read_at(offset, buf).map(|()| true),
        };
        let flags = rustix::io::ReadWriteFlags::NOWAIT;
        let read = rustix::io::preadv2(file, &mut [io::IoSliceMut::new(buf)], at, flags);
        let is_read = read.is_ok_and(|read| read == buf.len());
        if offset >= self.payload_from {
            buf.fill(0);
        }
        Ok(is_read)
    }

    fn write_many(&self, writes: &[(u64, &[u8])]) -> io::Result<()> {
        let kept = writes.iter().filter(|(offset, _)| *offset < self.payload_from);
        kept.into_iter().try_for_each(|(offset, bytes)| self.file.write_all_at(bytes, *offset))
    }

    fn flush(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

fn main() -> Result<(), Failure> {
    let mut args = std::env::args().skip(1);
    let usage = "usage: pool_scale make|run|beside|fill FILE [SMALL] [--option value ...]";
    let (command, path) = (args.next().ok_or(usage)?, args.next().ok_or(usage)?);
    let small = if command == "beside" { Some(args.next().ok_or(usage)?) } else { None };
    let mut options = std::collections::HashMap::new();
    let mut disk = None;
    while let Some(name) = args.next() {
        if name == "--disk" {
            disk = args.next();
            continue;
        }
        options.insert(name, args.next().ok_or("an option without a value")?.parse::<u64>()?);
    }
    let option = |name: &str, default| options.get(name).copied().unwrap_or(default);
    match command.as_str() {
        "make" => make(&path, option("--mapped-gib", 1024), option("--pool-gib", 1100)),
        "fill" => fill(&path, disk.as_deref()),
        "beside" => {
            let small = small.ok_or(usage)?;
            beside(
                [&path, &small],
                disk.as_deref(),
                option("--reads", 40_000),
                option("--warm", 0) > 0,
                option("--ahead", 1) > 0,
            )
        }
        "run" => run(
            &path,
            disk.as_deref(),
            option("--reads", 100_000),
            option("--writes", 200_000),
            option("--blocks", 1),
            option("--tail", 0),
            option("--warm", 0) > 0,
        ),
        _ => Err(usage.into()),
    }
}

fn make(path: &str, mapped: u64, size: u64) -> Result<(), Failure> {
    File::create(path)?.set_len(size << 30)?;
    let device: Arc<dyn Device> = Arc::new(PayloadSink::open(path, None)?);
    let (start, blocks) = (Instant::now(), mapped << 18);
    Pool::create_on(
        &[Arc::clone(&device)],
        &PoolConfig {
            name: String::from("scale"),
            devices: Vec::new(),
            journal_bytes: Some(JOURNAL),
            meta_bytes: Some(meta_bytes(size << 30)),
            ..PoolConfig::default()
        },
    )?;
    let pool = Pool::open_on(vec![device], OpenOptions::default())?;
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let volume = VolumeId::random();
    runtime.block_on(pool.create_replica(volume, ReplicaConfig { blocks: BlockCount(blocks), user: Bytes::new() }))?;
    pool.map_at_random(volume, blocks)?;
    let stats = pool.stats();
    println!(
        "made in {:.0} s: {mapped} GiB mapped, {} MiB of metadata, {:.1} % of the pool in use",
        start.elapsed().as_secs_f64(),
        stats.metadata_used_bytes >> 20,
        stats.allocated_bytes as f64 * 100.0 / stats.capacity_bytes as f64
    );
    pool.close()?;
    Ok(())
}

fn fill(path: &str, payload: Option<&str>) -> Result<(), Failure> {
    let pool = Pool::open(&[path.into()], OpenOptions::default())?;
    let volume = *pool.replicas().first().ok_or("no volume")?;
    let blocks = pool.replica(volume)?.config().blocks.0;
    pool.map_at_random(volume, blocks)?;
    println!("{} GiB mapped, {} MiB of metadata", blocks >> 18, pool.stats().metadata_used_bytes >> 20);
    pool.close()?;
    payload.map_or(Ok(()), |payload| fill_holes(path, payload))
}

/// The kernel shares the blocks of the two files where the file system can.
fn fill_holes(path: &str, payload: &str) -> Result<(), Failure> {
    let file = FileOptions::new().read(true).write(true).open(path)?;
    let payload = File::open(payload)?;
    let (len, most) = (file.metadata()?.len(), payload.metadata()?.len() / BLOCK_SIZE as u64 * BLOCK_SIZE as u64);
    let mut end = 0;
    while let Ok(mut at) = rustix::fs::seek(&file, rustix::fs::SeekFrom::Hole(end)).map(|at| at.next_multiple_of(4096))
    {
        end = rustix::fs::seek(&file, rustix::fs::SeekFrom::Data(at)).unwrap_or(len);
        while at < end {
            let count = most.min(end - at) as usize;
            at += rustix::fs::copy_file_range(&payload, Some(&mut 0), &file, Some(&mut at.clone()), count)? as u64;
        }
        if end == len {
            break;
        }
    }
    Ok(file.sync_all()?)
}

/// Resident memory now and at its highest, in MiB.
fn memory() -> (u64, u64) {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let field = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0) >> 10
    };
    (field("VmRSS:"), field("VmHWM:"))
}

/// User and kernel time of this process.
fn cpu() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let rest = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    Duration::from_millis(rest.skip(11).take(2).filter_map(|ticks| ticks.parse::<u64>().ok()).sum::<u64>() * 10)
}

fn open(device: PayloadSink) -> Result<(Pool, Replica, Duration), Failure> {
    let device: Arc<dyn Device> = Arc::new(device);
    let start = Instant::now();
    let pool = Pool::open_on(vec![device], OpenOptions::default())?;
    let elapsed = start.elapsed();
    let replica = pool.replica(*pool.replicas().first().ok_or("no volume")?)?;
    Ok((pool, replica, elapsed))
}

/// Loads all data of a sparse file into the page cache.
fn warm(file: &File) -> Result<(), Failure> {
    let (mut at, mut piece) = (0, vec![0; 1 << 20]);
    while let Ok(from) = rustix::fs::seek(file, rustix::fs::SeekFrom::Data(at)) {
        at = rustix::fs::seek(file, rustix::fs::SeekFrom::Hole(from))?;
        for from in (from..at).step_by(piece.len()) {
            file.read_exact_at(&mut piece[..(at - from).min(1 << 20) as usize], from)?;
        }
    }
    Ok(())
}

/// Evicts a file from the page cache, and reloads it if `is_warm`.
fn prepare_cache(path: &str, is_warm: bool) -> Result<(), Failure> {
    let file = File::open(path)?;
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    if is_warm { warm(&file) } else { Ok(()) }
}

fn median(times: &mut [Duration]) -> f64 {
    times.sort_unstable();
    times.get(times.len() / 2).map_or(0.0, |time| time.as_secs_f64() * 1e6)
}

fn beside(paths: [&str; 2], disk: Option<&str>, reads: u64, is_warm: bool, reads_ahead: bool) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let mut pools = Vec::new();
    for path in paths {
        prepare_cache(path, is_warm)?;
        let (pool, replica, _) = open(PayloadSink { reads_ahead, ..PayloadSink::open(path, disk)? })?;
        pools.push((pool, replica, Vec::new(), Duration::ZERO));
    }
    let mut random = Rng::new(1);
    // The first half of the reads warms the caches.
    for nth in 0..reads / 50 {
        for (_, replica, times, used) in &mut pools {
            let before = cpu();
            for _ in 0..100 {
                let start = Instant::now();
                runtime.block_on(replica.read(Lba(random.below(replica.config().blocks.0)), BlockCount(1)))?;
                if nth >= reads / 100 {
                    times.push(start.elapsed());
                }
            }
            if nth >= reads / 100 {
                *used += cpu() - before;
            }
        }
    }
    let mut medians = Vec::new();
    for (path, (pool, replica, mut times, used)) in paths.iter().zip(pools) {
        medians.push(median(&mut times));
        println!(
            "{path}: median {:.1} us, mean {:.1} us, CPU {:.1} us",
            medians.last().unwrap_or(&0.0),
            times.iter().sum::<Duration>().as_secs_f64() * 1e6 / times.len() as f64,
            used.as_secs_f64() * 1e6 / times.len() as f64
        );
        drop(replica);
        pool.close()?;
    }
    println!("ratio of the medians: {:.2}; {} MiB resident", medians[0] / medians[1], memory().0);
    Ok(())
}

#[allow(clippy::too_many_arguments)]
fn run(
    path: &str,
    disk: Option<&str>,
    reads: u64,
    writes: u64,
    size: u64,
    tail: u64,
    is_warm: bool,
) -> Result<(), Failure> {
    prepare_cache(path, is_warm)?;
    let (pool, replica, elapsed) = open(PayloadSink::open(path, disk)?)?;
    let stats = pool.stats();
    println!(
        "opened in {:.3} s: {} GiB mapped, {:.1} % of the pool in use, {} MiB resident",
        elapsed.as_secs_f64(),
        stats.mapped_bytes >> 30,
        stats.allocated_bytes as f64 * 100.0 / stats.capacity_bytes as f64,
        memory().0
    );
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let (blocks, mut random) = (replica.config().blocks.0, Rng::new(1));
    for round in ["cold", "again"] {
        let (start, before) = (Instant::now(), cpu());
        let mut times = Vec::with_capacity(reads as usize);
        for _ in 0..reads {
            let start = Instant::now();
            runtime.block_on(replica.read(Lba(random.below(blocks)), BlockCount(1)))?;
            times.push(start.elapsed());
        }
        if reads > 0 {
            println!(
                "reads, {round}: {:.1} us each, median {:.1} us, CPU {:.1} us; {} MiB resident",
                start.elapsed().as_secs_f64() * 1e6 / reads as f64,
                median(&mut times),
                (cpu() - before).as_secs_f64() * 1e6 / reads as f64,
                memory().0
            );
        }
    }
    let mut writer = Writer { replica, random, blocks, size };
    if writes > 0 {
        let (start, before, old) = (Instant::now(), cpu(), pool.stats());
        writer.write(&runtime, writes)?;
        runtime.block_on(pool.checkpoint())?;
        let new = pool.stats();
        println!(
            "writes of {size} blocks, 64 at a time: {:.1} us each, CPU {:.1} us; metadata {:.2} and journal {:.2} bytes per byte, {} checkpoints; {} MiB resident, {} at most",
            start.elapsed().as_secs_f64() * 1e6 / writes as f64,
            (cpu() - before).as_secs_f64() * 1e6 / writes as f64,
            (new.checkpoint_bytes_written - old.checkpoint_bytes_written) as f64 / (writes * size * 4096) as f64,
            (new.journal_bytes_written - old.journal_bytes_written) as f64 / (writes * size * 4096) as f64,
            new.checkpoints - old.checkpoints,
            memory().0,
            memory().1
        );
    }
    runtime.block_on(pool.checkpoint())?;
    writer.write(&runtime, tail)?;
    let journal = pool.stats().journal_used_bytes;
    drop((writer, pool));
    let (pool, _, elapsed) = open(PayloadSink::open(path, disk)?)?;
    println!("opened after a crash in {:.3} s, with {} KiB of journal", elapsed.as_secs_f64(), journal >> 10);
    pool.close()?;
    Ok(())
}

struct Writer {
    replica: Replica,
    random: Rng,
    blocks: u64,
    size: u64,
}

impl Writer {
    /// Writes zeroes to random blocks, applies them, and purges the log as far as possible.
    fn write(&mut self, runtime: &tokio::runtime::Runtime, count: u64) -> Result<(), Failure> {
        let payload = Bytes::from(vec![0; BLOCK_SIZE * self.size as usize]);
        let crcs: Arc<[u32]> = vec![crc32fast::hash(&payload[..BLOCK_SIZE]); self.size as usize].into();
        let tag = [1; 16];
        for _ in 0..count / 64 {
            let first = self.replica.log_state().last.map_or(0, |mark| mark.index) + 1;
            let (tx, rx) = mpsc::channel();
            for index in first..first + 64 {
                let lba = Lba(self.random.below(self.blocks - self.size + 1));
                let op = LogOp::Write { lba, crcs: Arc::clone(&crcs), payload: payload.clone() };
                let record = LogRecord { mark: LogMark { index, tag }, header: Bytes::from_static(&[7; 20]), op };
                let tx = tx.clone();
                self.replica.append(vec![record], Box::new(move |result| drop(tx.send(result))))?;
            }
            (0..64).try_for_each(|_| rx.recv().map_err(Failure::from)?.map_err(Failure::from))?;
            runtime.block_on(self.replica.apply(first + 63, &[], None))?;
            let covered = *self.replica.checkpointed().borrow();
            let keep = self.replica.first_of_tail(covered.map_or(0, |mark| mark.index), 8192, 32768);
            if let Some(mark) = self.replica.log_mark(keep.saturating_sub(1)) {
                self.replica.purge(mark)?;
            }
        }
        Ok(())
    }
}
