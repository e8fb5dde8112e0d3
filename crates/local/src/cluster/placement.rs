//! Turns the planner's choice of pools into the members of a volume.
//!
//! All pools share one machine, so they are ranked by free bytes, then by replica count and name.

use ballast_api::control::PoolStatus;
use ballast_api::{PoolId, ReplicaId};
use ballast_planner::placement::{self, Candidate, PlacementRequest, SpaceRanking};

use super::model::Member;
use super::reconcile::PoolScan;
use crate::names::VolumeName;

/// The pools that may take a replica.
pub(super) struct Candidates {
    ids: Vec<PoolId>,
    /// In the order of `ids`.
    pools: Vec<Candidate>,
}

/// The replicas of a volume cannot be placed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    /// A volume needs at least one replica.
    #[error("a volume needs at least 1 replica; use --replicas 1 or more")]
    None,
    /// Fewer pools than replicas.
    #[error(
        "{wanted} replicas need {wanted} pools with free space, but only {found} are available; check \
         `ballast pool list`, add pools with `ballast up --pools {wanted}`, or use --replicas {found}"
    )]
    TooFew {
        /// The requested number of replicas.
        wanted: usize,
        /// The number of pools that can take a replica.
        found: usize,
    },
    /// A pool that has never responded to this registry may have a volume of the name.
    #[error(
        "{pool} has not responded yet, and may hold a volume named {name}; let it start, or stop ballast and move \
         pools/{pool} out of the data directory"
    )]
    NameInDoubt {
        /// The pool's name.
        pool: String,
        /// The new volume's name.
        name: VolumeName,
    },
}

impl Candidates {
    pub(super) fn new<'a>(scans: impl IntoIterator<Item = &'a (PoolScan, PoolStatus)>) -> Self {
        let candidate = |(scan, status): &(PoolScan, PoolStatus)| {
            let replicas = scan.replicas.len();
            (scan.pool, Candidate::new(status.name.clone(), status.free_bytes, status.capacity_bytes, replicas))
        };
        let (ids, pools) = scans.into_iter().map(candidate).unzip();
        Self { ids, pools }
    }

    /// Chooses `replicas` pools. The members get the ids 1 to n.
    pub(super) fn place(&self, replicas: usize) -> Result<Vec<Member>, PlacementError> {
        if replicas == 0 {
            return Err(PlacementError::None);
        }
        let chosen = placement::place(&self.pools, &request(replicas))
            .map_err(|error| PlacementError::TooFew { wanted: error.wanted, found: error.found })?;
        let member = |(index, id): (usize, u64)| Member { replica: ReplicaId(id), pool: self.ids[index] };
        Ok(chosen.into_iter().zip(1..).map(member).collect())
    }

    /// The witness for a new volume with this many replicas, if a pool is left over.
    pub(super) fn place_witness(&self, replicas: usize) -> Option<Member> {
        let index = placement::place_witness(&self.pools, &request(replicas))?;
        Some(Member { replica: ReplicaId::witness(replicas as u64 + 1), pool: self.ids[index] })
    }
}

fn request(replicas: usize) -> PlacementRequest {
    let mut request = PlacementRequest::new(replicas);
    request.space = SpaceRanking::Bytes;
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(n: u8, free_bytes: u64, replicas: usize) -> (PoolId, Candidate) {
        (PoolId::from_bytes([n; 16]), Candidate::new(format!("pool-{n}"), free_bytes, 1000, replicas))
    }

    fn place(candidates: Vec<(PoolId, Candidate)>, replicas: usize) -> Result<Vec<Member>, PlacementError> {
        let (ids, pools) = candidates.into_iter().unzip();
        Candidates { ids, pools }.place(replicas)
    }

    fn placed(candidates: Vec<(PoolId, Candidate)>, replicas: usize) -> Vec<u8> {
        place(candidates, replicas).unwrap().iter().map(|member| member.pool.as_bytes()[0]).collect()
    }

    #[test]
    fn pools_with_the_most_free_space_come_first() {
        assert_eq!(placed(vec![pool(0, 5, 0), pool(1, 9, 9), pool(2, 7, 0)], 2), [1, 2]);
    }

    #[test]
    fn the_replica_count_breaks_ties_in_free_space() {
        assert_eq!(placed(vec![pool(0, 5, 2), pool(1, 5, 1), pool(2, 5, 1)], 2), [1, 2]);
    }

    #[test]
    fn replica_ids_count_from_one() {
        let members = place(vec![pool(0, 5, 0), pool(1, 5, 0), pool(2, 5, 0)], 3).unwrap();
        assert_eq!(members.iter().map(|m| m.replica.0).collect::<Vec<_>>(), [1, 2, 3]);
    }

    #[test]
    fn placement_fails_when_pools_are_missing_or_full() {
        let wanted = PlacementError::TooFew { wanted: 3, found: 2 };
        assert_eq!(place(vec![pool(0, 5, 0), pool(1, 5, 0)], 3), Err(PlacementError::TooFew { wanted: 3, found: 2 }));
        assert_eq!(place(vec![pool(0, 5, 0), pool(1, 5, 0), pool(2, 0, 0)], 3), Err(wanted));
        assert_eq!(place(vec![pool(0, 5, 0)], 0), Err(PlacementError::None));
    }
}
