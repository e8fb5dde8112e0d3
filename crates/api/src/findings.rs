//! Findings that a status reports even if the volume or pool is healthy: slow members, lost blocks
//! and replicas that differ. `ballast status` and the operator both use them.

use std::collections::BTreeSet;
use std::fmt;

use crate::control::{PoolStatus, ReplicaStatus, Slowness};
use crate::{BLOCK_SIZE, Cause, ReplicaRole};

/// Further ranges are only counted, so that a status stays readable.
const MAX_RANGES: usize = 4;

/// One finding. `Display` gives the text for a status.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Finding {
    /// Blocks that cannot be read or repaired.
    Lost {
        /// `None` for the volume itself.
        snapshot: Option<String>,
        /// Offset of the range, in bytes.
        offset: u64,
        /// Length of the range, in bytes.
        bytes: u64,
    },
    /// This many further ranges are lost.
    MoreLost(usize),
    /// The replicas on these pools differ, and none of them is in a majority.
    Undecided(Vec<String>),
    /// A member's pool, or the leader's link to it, is much slower than the others.
    Slow {
        /// The pool's name.
        pool: String,
        /// What is slow.
        cause: Slowness,
    },
    /// The replica on this pool is [forked](ReplicaRole::Forked).
    Forked(String),
}

impl Finding {
    /// Whether data is missing from the volume, which is then not Healthy.
    pub fn is_loss(&self) -> bool {
        matches!(self.cause(), Cause::BlocksLost | Cause::ReplicaForked)
    }

    /// The finding without its details.
    pub fn cause(&self) -> Cause {
        match self {
            Self::Lost { .. } | Self::MoreLost(_) => Cause::BlocksLost,
            Self::Undecided(_) => Cause::ReplicasDiffer,
            Self::Forked(_) => Cause::ReplicaForked,
            Self::Slow { cause, .. } => Cause::of_slowness(*cause).unwrap_or(Cause::SlowWrites),
        }
    }
}

/// The findings of one volume. `pool_of` names the pool of a replica id.
pub fn of_volume<'a>(
    leader: Option<&ReplicaStatus>,
    replicas: impl IntoIterator<Item = &'a ReplicaStatus>,
    pool_of: impl Fn(u64) -> String,
) -> Vec<Finding> {
    let block = BLOCK_SIZE as u64;
    let replicas = Vec::from_iter(replicas);
    let ranges = replicas.iter().flat_map(|replica| &replica.damage).map(|range| Finding::Lost {
        snapshot: Some(range.snapshot.clone()).filter(|name| !name.is_empty()),
        offset: range.lba.saturating_mul(block),
        bytes: range.blocks.saturating_mul(block),
    });
    let mut findings = Vec::from_iter(ranges.collect::<BTreeSet<_>>());
    if findings.len() > MAX_RANGES {
        let more = findings.split_off(MAX_RANGES).len();
        findings.push(Finding::MoreLost(more));
    }
    let forked = replicas.iter().filter(|replica| replica.role() == ReplicaRole::Forked);
    findings.extend(forked.map(|replica| Finding::Forked(pool_of(replica.replica))));
    let Some(leader) = leader else { return findings };
    let is_member = |id: &u64| leader.members.iter().any(|member| member.replica == *id);
    let undecided = leader.verification.as_ref().filter(|result| {
        result.agreeing.is_empty() && !result.differing.is_empty() && result.differing.iter().all(is_member)
    });
    findings
        .extend(undecided.map(|result| Finding::Undecided(result.differing.iter().map(|id| pool_of(*id)).collect())));
    let slow = leader.members.iter().filter(|member| member.slow() != Slowness::None);
    findings.extend(slow.map(|member| Finding::Slow { pool: pool_of(member.replica), cause: member.slow() }));
    findings
}

/// The finding about a pool's speed or duplicate id, if there is one.
pub fn of_pool(status: &PoolStatus) -> Option<&'static str> {
    match status.slow() {
        _ if status.duplicate => Some("another running pool has the same id; stop the copy and wipe its disks"),
        Slowness::Writes => Some("much slower to write than its peers"),
        Slowness::Reads => Some("much slower to read than its peers"),
        Slowness::None | Slowness::Link => None,
    }
}

/// The text for [`Cause::PoolFull`] in the status of a volume.
pub fn writes_refused(full_pools: &[impl AsRef<str>]) -> String {
    let names: Vec<&str> = full_pools.iter().map(AsRef::as_ref).collect();
    format!("new writes are refused: no free space in {}", names.join(", "))
}

/// `detail`, followed by the findings.
pub fn append(detail: String, findings: &[Finding]) -> String {
    let parts = Some(detail).filter(|detail| !detail.is_empty()).into_iter();
    parts.chain(findings.iter().map(Finding::to_string)).collect::<Vec<_>>().join("; ")
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost { snapshot, offset, bytes } => {
                write!(f, "{} KiB at offset {offset} of ", bytes >> 10)?;
                match snapshot {
                    Some(name) => write!(f, "snapshot {name} cannot be read or repaired"),
                    None => f.write_str("the volume cannot be read or repaired"),
                }
            }
            Self::MoreLost(ranges) => write!(f, "{ranges} more ranges are lost"),
            Self::Forked(pool) => write!(
                f,
                "the replica on {pool} may have writes that the volume has lost; salvage from it, or discard it"
            ),
            Self::Undecided(pools) => {
                write!(f, "the replicas on {} differ, and no majority decides", pools.join(" and "))
            }
            Self::Slow { pool, cause: Slowness::Link } => write!(f, "the link from the leader to {pool} is slow"),
            Self::Slow { pool, cause: Slowness::Reads } => write!(f, "{pool} is slow to read"),
            Self::Slow { pool, .. } => write!(f, "{pool} is slow to write"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::{DamagedRange, MemberStatus, Verification};

    #[test]
    fn findings_name_the_range_the_snapshot_and_the_pool() {
        let range = |snapshot: &str, lba| DamagedRange { snapshot: snapshot.to_owned(), lba, blocks: 2 };
        let member = |replica, slow: Slowness| MemberStatus { replica, slow: slow.into(), ..MemberStatus::default() };
        let leader = ReplicaStatus {
            damage: vec![range("old", 256)],
            members: vec![member(1, Slowness::None), member(2, Slowness::Writes)],
            verification: Some(Verification { differing: vec![1, 2], ..Verification::default() }),
            ..ReplicaStatus::default()
        };
        let text = |replicas: &[&ReplicaStatus]| {
            append(String::new(), &of_volume(Some(&leader), replicas.iter().copied(), |id| format!("pool-{id}")))
        };
        assert_eq!(
            text(&[&leader, &leader]),
            "8 KiB at offset 1048576 of snapshot old cannot be read or repaired; \
             the replicas on pool-1 and pool-2 differ, and no majority decides; pool-2 is slow to write"
        );
        let many =
            ReplicaStatus { damage: (0..6).map(|nth| range("", 10 * nth)).collect(), ..ReplicaStatus::default() };
        assert!(
            text(&[&many]).contains("offset 122880 of the volume cannot be read or repaired; 2 more ranges are lost")
        );
    }
}
