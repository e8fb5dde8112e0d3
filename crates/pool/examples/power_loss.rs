//! Writes to a pool for a power loss test. It prints which writes are durable, and verifies them at
//! the next start.
//!
//!     power_loss DEVICE [DURABLE]
//!
//! DEVICE is a block device, or a file of 256 MiB that is created. Log entry n writes the number n
//! to a block derived from n, so the log's length determines the contents of every block. DURABLE
//! is the last number that the previous run printed; without it, a pool is created. Output:
//!
//! ```text
//! CHECKED n      all blocks hold what the first n entries wrote
//! DURABLE n      entry n and all before it are durable
//! ```

use std::sync::mpsc;
use std::time::Duration;

use ballast_api::{BLOCK_SIZE, BlockCount, Lba, VolumeId};
use ballast_pool::{
    DeviceConfig, LogMark, LogOp, LogRecord, OpenOptions, Pool, PoolConfig, PoolError, Replica, ReplicaConfig,
};
use bytes::Bytes;

const VOLUME: VolumeId = VolumeId::from_bytes([7; 16]);
const VOLUME_BLOCKS: u64 = 8192;
/// Entries in flight at a time.
const DEPTH: u64 = 16;

type Error = Box<dyn std::error::Error>;

/// Which block an entry writes.
fn lba_of(index: u64) -> u64 {
    (index.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % VOLUME_BLOCKS
}

fn block(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(BLOCK_SIZE / 8)
}

fn wait<T>(future: impl Future<Output = Result<T, PoolError>>) -> Result<T, Error> {
    Ok(tokio::runtime::Builder::new_current_thread().build()?.block_on(future)?)
}

/// Compares all blocks with what the log's first `upto` entries wrote.
fn check(replica: &Replica, upto: u64) -> Result<(), Error> {
    let mut newest = vec![0; VOLUME_BLOCKS as usize];
    (1..=upto).for_each(|index| newest[lba_of(index) as usize] = index);
    for lba in 0..VOLUME_BLOCKS {
        let found = wait(replica.read(Lba(lba), BlockCount(1)))?.payload;
        let expected = newest[lba as usize];
        if found != block(expected) {
            let found = u64::from_le_bytes(found[..8].try_into()?);
            return Err(format!("block {lba} holds {found}, not {expected}").into());
        }
    }
    Ok(())
}

fn main() -> Result<(), Error> {
    let mut arguments = std::env::args().skip(1);
    let path = std::path::PathBuf::from(arguments.next().ok_or("say which device")?);
    let before = arguments.next().map(|text| text.parse::<u64>()).transpose()?;
    // Checkpoints are frequent, so that the journal space that they free is often reused.
    let options = OpenOptions {
        checkpoint_records: 400,
        checkpoint_after: Duration::from_secs(1),
        map_memory: 8 << 20,
        cache: 0,
        hung_after: Duration::ZERO,
        ..OpenOptions::default()
    };
    let replica = match before {
        None => {
            let devices = vec![DeviceConfig { path: path.clone(), size: Some(256 << 20) }];
            let journal_bytes = Some(4 << 20);
            Pool::create(&PoolConfig { name: "power".to_owned(), devices, journal_bytes, ..PoolConfig::default() })?;
            let pool = Pool::open(&[path], options)?;
            wait(pool.create_replica(VOLUME, ReplicaConfig { blocks: BlockCount(VOLUME_BLOCKS), user: Bytes::new() }))?
        }
        Some(_) => Pool::open(&[path], options)?.replica(VOLUME)?,
    };
    let mut last = replica.log_state().last.map_or(0, |mark| mark.index);
    if last < before.unwrap_or(0) {
        return Err(format!("the log ends with {last}; {before:?} was said to be durable").into());
    }
    if last > 0 {
        wait(replica.apply(last, &[], None))?;
    }
    check(&replica, last)?;
    println!("CHECKED {last}");

    let (sender, durable) = mpsc::channel();
    let mut in_flight = 0;
    loop {
        while in_flight < DEPTH {
            last += 1;
            let payload = Bytes::from(block(last));
            let op = LogOp::Write { lba: Lba(lba_of(last)), crcs: [crc32fast::hash(&payload)].into(), payload };
            let record = LogRecord { mark: LogMark { index: last, tag: [0; 16] }, header: Bytes::new(), op };
            let (sender, index) = (sender.clone(), last);
            replica.append(vec![record], Box::new(move |result| drop(sender.send(result.map(|()| index)))))?;
            in_flight += 1;
        }
        // Entries become durable in order.
        let mut index = durable.recv()??;
        in_flight -= 1;
        while let Ok(next) = durable.try_recv() {
            index = next?;
            in_flight -= 1;
        }
        println!("DURABLE {index}");
        wait(replica.apply(index, &[], None))?;
        if let Some(mark) = *replica.checkpointed().borrow() {
            replica.purge(mark)?;
        }
    }
}
