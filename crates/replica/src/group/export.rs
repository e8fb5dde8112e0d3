//! Copies a replica of a stopped pool to a raw image.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use ballast_api::{BLOCK_SIZE, BlockCount, Lba};
use ballast_pool::{Pool, PoolError, Replica};
use futures_util::TryStreamExt as _;
use openraft::storage::{RaftLogReader as _, RaftStateMachine as _};

use super::member::MemberConfig;
use crate::storage::log_store::LogStore;
use crate::storage::state_machine::StateMachine;

/// Why an export failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExportError {
    /// The pool cannot be opened or read.
    #[error(transparent)]
    Pool(#[from] PoolError),
    /// No replica has the name or id, or several have.
    #[error("'{wanted}' does not identify one volume in this pool, which holds: [{}]", held.join(", "))]
    Volume {
        /// The name or id that was given.
        wanted: String,
        /// Name and id of each replica.
        held: Vec<String>,
    },
    /// The replica is a witness.
    #[error("this replica is a witness and holds no data; use another pool")]
    Witness,
    /// A rebuild was interrupted.
    #[error("this replica is half rebuilt and mixes old and new blocks; use another pool, or --skip-damaged")]
    HalfRebuilt,
    /// An import, restore, standby or revert was writing the volume.
    #[doc(hidden)]
    #[error("the volume is incomplete, because an import, a restore, a standby or a revert was writing it")]
    Incomplete,
    /// The last log entries cannot be applied.
    #[error("cannot apply the end of the replica's log: {0}")]
    Log(io::Error),
    /// A block or a part of the map is unreadable.
    #[error("the volume is damaged: {0}")]
    Damaged(PoolError),
    /// The image cannot be written.
    #[error("cannot write the image: {0}")]
    Write(#[from] io::Error),
}

/// A replica of a stopped pool. The pool's devices are only read.
pub struct StoppedReplica(Replica);

impl StoppedReplica {
    /// Opens the replica whose volume has the name or id `wanted`.
    pub fn open(devices: &[PathBuf], wanted: &str) -> Result<Self, ExportError> {
        let pool = Pool::open_in_memory(devices)?;
        let (mut held, mut matching) = (Vec::new(), Vec::new());
        for id in pool.replicas() {
            let replica = pool.replica(id)?;
            let config = postcard::from_bytes::<MemberConfig>(&replica.config().user);
            let is_witness = config.as_ref().is_ok_and(|config| config.replica.is_witness());
            let name = config.map(|config| config.name).unwrap_or_default();
            if name == wanted || id.to_string() == wanted {
                if is_witness {
                    return Err(ExportError::Witness);
                }
                matching.push(replica);
            }
            held.push(format!("{name} ({id})"));
        }
        match <[Replica; 1]>::try_from(matching) {
            Ok([replica]) => Ok(Self(replica)),
            Err(_) => Err(ExportError::Volume { wanted: wanted.to_owned(), held }),
        }
    }

    /// Applies the rest of the log in memory. Those entries may have been acknowledged.
    pub async fn apply_log(&self) -> Result<(), ExportError> {
        if self.0.is_rebuilding() {
            return Ok(());
        }
        let mut log = LogStore::new(self.0.clone());
        let mut machine = StateMachine::open(self.0.clone()).await.map_err(ExportError::Log)?;
        let next = self.0.applied().map_or(0, |mark| mark.index + 1);
        let entries = log.entries_stream(next..).await.map_ok(|entry| (entry, None));
        machine.apply(Box::pin(entries)).await.map_err(ExportError::Log)
    }

    /// The last log entry that the image will include.
    pub fn applied_index(&self) -> u64 {
        self.0.applied().map_or(0, |mark| mark.index)
    }

    /// For a half-rebuilt replica, the bytes that its rebuild has not reached. They are missing or outdated.
    #[doc(hidden)]
    pub fn unreached(&self) -> Option<Range<u64>> {
        let blocks = self.0.config().blocks;
        (!self.0.is_consistent()).then(|| BlockCount(self.0.first_unreached().min(blocks.0)).bytes()..blocks.bytes())
    }

    /// Whether the applied log marks the contents as a mixture.
    #[doc(hidden)]
    pub async fn is_incomplete(&self) -> bool {
        // A rebuild or a failure of the log is reported by itself.
        !self.0.is_rebuilding() && StateMachine::open(self.0.clone()).await.is_ok_and(|it| it.view().is_incomplete())
    }

    /// Writes the volume to an empty file, leaving holes for zeroes. With `skip_damaged`, unreadable
    /// blocks become holes too, and their byte ranges are returned.
    pub async fn write_image(&self, image: &File, skip_damaged: bool) -> Result<Vec<Range<u64>>, ExportError> {
        if !skip_damaged && !self.0.is_consistent() {
            return Err(ExportError::HalfRebuilt);
        }
        if !skip_damaged && self.is_incomplete().await {
            return Err(ExportError::Incomplete);
        }
        let mut damaged: Vec<Range<u64>> = Vec::new();
        for range in self.0.populated_ranges().await? {
            if let Ok(data) = self.0.read(Lba(range.start), BlockCount(range.end - range.start)).await {
                write_sparse(image, range.start, &data.payload)?;
                continue;
            }
            for lba in range {
                let bytes = BlockCount(lba).bytes()..BlockCount(lba + 1).bytes();
                match (self.0.read(Lba(lba), BlockCount(1)).await, damaged.last_mut()) {
                    (Ok(data), _) => write_sparse(image, lba, &data.payload)?,
                    (Err(error), _) if !skip_damaged => return Err(ExportError::Damaged(error)),
                    (Err(_), Some(last)) if last.end == bytes.start => last.end = bytes.end,
                    (Err(_), _) => damaged.push(bytes),
                }
            }
        }
        image.set_len(self.0.config().blocks.bytes())?;
        image.sync_all()?;
        Ok(damaged)
    }
}

fn write_sparse(image: &File, lba: u64, payload: &[u8]) -> io::Result<()> {
    let is_zero: Vec<bool> = payload.chunks(BLOCK_SIZE).map(|block| block == [0; BLOCK_SIZE]).collect();
    let mut start = 0;
    for run in is_zero.chunk_by(|a, b| a == b) {
        let end = start + run.len() * BLOCK_SIZE;
        if !run[0] {
            image.write_all_at(&payload[start..end], BlockCount(lba).bytes() + start as u64)?;
        }
        start = end;
    }
    Ok(())
}
