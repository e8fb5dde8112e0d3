//! What pools and both control planes share. It carries no compatibility promise.

use std::fmt;

use crate::control::{DroppedWrites, PoolReport};
use crate::{BLOCK_SIZE, PoolId};

/// Names the directory in which a starting pool looks for its [`StoredStamp`], in a file with the pool's name.
pub const STAMPS_VARIABLE: &str = "BALLAST_STAMPS";

/// A pool's stamp, as a control plane stores it outside the pool. `Display` gives the stored form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredStamp {
    /// The pool that reported it.
    pub pool: PoolId,
    /// A random number that changes with each start of the pool.
    pub opening: u64,
    /// A batch that its journal had reached.
    pub batch: u64,
}

impl StoredStamp {
    /// `None` for a pool that is too old to report one.
    pub fn of(pool: PoolId, report: &PoolReport) -> Option<Self> {
        report.stamp.map(|stamp| Self { pool, opening: stamp.opening, batch: stamp.batch })
    }

    /// `None` unless the text is intact. A wrong stamp would make a pool distrust its replicas.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(' ');
        let (pool, opening) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        let stamp = Self { pool, opening, batch: fields.next()?.parse().ok()? };
        (stamp.to_string() == text).then_some(stamp)
    }
}

impl fmt::Display for StoredStamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields = format!("{} {} {}", self.pool, self.opening, self.batch);
        write!(f, "{fields} {:08x}", crc32fast::hash(fields.as_bytes()))
    }
}

/// The text of the warning about writes that recovery has dropped.
pub fn describe_dropped(dropped: &DroppedWrites) -> String {
    let bytes = |blocks: u64| blocks.saturating_mul(BLOCK_SIZE as u64);
    let ranges = dropped.ranges.iter().map(|it| format!("{} KiB at offset {}", bytes(it.blocks) >> 10, bytes(it.lba)));
    let more = (dropped.more_ranges > 0).then(|| format!("{} more ranges", dropped.more_ranges));
    format!(
        "the last writes to volume {} were torn or corrupt on every replica that had them, and nothing shows that they \
         were acknowledged; these ranges have their earlier data: {}",
        dropped.volume_name,
        Vec::from_iter(ranges.chain(more)).join(", ")
    )
}

/// The note in the status of a volume that keeps the second before a wipe. `time` is that second.
pub fn describe_wipe(time: &str) -> String {
    format!("most of the volume's data was overwritten or discarded after {time}; that second is kept for three days")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_stamp_reads_back_and_no_damaged_one_does() {
        let stamp = StoredStamp { pool: PoolId::from_bytes([7; 16]), opening: u64::MAX, batch: 4711 };
        let text = stamp.to_string();
        assert_eq!(StoredStamp::parse(&text), Some(stamp));
        for at in 0..text.len() {
            assert_eq!(StoredStamp::parse(&text[..at]), None);
            for bit in 0..7 {
                let mut flipped = text.clone().into_bytes();
                flipped[at] ^= 1 << bit;
                assert_eq!(StoredStamp::parse(str::from_utf8(&flipped).unwrap()), None);
            }
        }
    }
}
