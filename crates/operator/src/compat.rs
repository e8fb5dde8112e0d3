//! Released paths of items that were moved or renamed. Each module here is re-exported by the
//! module that defined its items in the release.

pub(crate) mod observe {
    use std::time::Duration;

    use ballast_api::PoolId;
    use ballast_api::control::PoolStatus;
    use tokio::time::Instant;

    pub use crate::observe::Observation as Heard;
    use crate::observe::{Heartbeats, Observations};

    impl Observations {
        /// The released name of [`Self::record_response`].
        pub fn answered(&self, pool: &str, id: PoolId, status: PoolStatus, sent_at: Instant) {
            self.record_response(pool, id, status, sent_at);
        }

        /// The released name of [`Self::record_failure`].
        pub fn silent(&self, pool: &str, error: String) {
            self.record_failure(pool, error);
        }

        /// The released name of [`Self::outage`].
        pub fn silence(&self, pool: &str) -> Option<(Duration, String)> {
            self.outage(pool)
        }
    }

    impl Heartbeats {
        /// The released name of [`Self::record_poll`].
        pub fn asked(&self, volume: &str, serves: bool) -> Option<Duration> {
            self.record_poll(volume, serves)
        }
    }
}

pub(crate) mod pool_status {
    pub use crate::pools::status::ObservedState as Known;
}

pub(crate) mod select {
    pub use crate::error::SelectError;
}

pub(crate) mod tls {
    pub use crate::options::{TlsOptions, Wanted};
}

pub(crate) mod view {
    pub use ballast_planner::view::{Group, Replica, State, Target, View};

    pub use crate::ids::{NoId, pool_of, volume_id};
}

pub(crate) mod volumes {
    /// Moved to [`ballast_planner::step`] and [`ballast_planner::repair`].
    pub mod plan {
        pub use ballast_planner::repair::rebuild_in_place;
        pub use ballast_planner::step::{Plan, Step, plan};
    }

    /// Moved to [`ballast_planner::witness`].
    pub mod witness {
        pub use ballast_planner::witness::{REPLICAS, is_missing, vacate};
    }

    /// An adapter for [`ballast_planner::placement`], whose types can gain fields.
    pub mod place {
        use ballast_planner::placement::{self, Location, PlacementRequest};

        pub use crate::error::TooFewPools;

        /// See [`placement::Candidate`].
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct Candidate {
            /// The name of the CStorPool.
            pub pool: String,
            /// The name of its node.
            pub node: String,
            /// The node's zone; empty if it has none.
            pub zone: String,
            /// Free space.
            pub free_bytes: u64,
            /// Usable size.
            pub capacity_bytes: u64,
            /// The number of replicas that it holds.
            pub replicas: usize,
            /// How many of them belong to the volume's anti-affinity group.
            pub kept_apart: usize,
            /// Whether its node is cordoned.
            pub cordoned: bool,
        }

        /// See [`PlacementRequest`].
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct Wish {
            /// The number of new replicas.
            pub count: usize,
            /// The node and zone of each existing replica.
            pub present: Vec<(String, String)>,
            /// A node that should have a replica.
            pub preferred_node: Option<String>,
            /// Whether pools with anti-affine replicas are excluded.
            pub apart_required: bool,
        }

        /// Like [`placement::place`], but returns the names of the pools.
        pub fn place(candidates: Vec<Candidate>, wish: &Wish) -> Result<Vec<String>, TooFewPools> {
            let convert = |old: Candidate| {
                let mut new = placement::Candidate::new(old.pool, old.free_bytes, old.capacity_bytes, old.replicas);
                new.location = Location::new(old.node, old.zone);
                new.anti_affine_replicas = old.kept_apart;
                new.cordoned = old.cordoned;
                new
            };
            let candidates: Vec<_> = candidates.into_iter().map(convert).collect();
            let mut request = PlacementRequest::new(wish.count);
            request.occupied = wish.present.iter().cloned().map(|(node, zone)| Location::new(node, zone)).collect();
            request.preferred_node.clone_from(&wish.preferred_node);
            request.anti_affinity_required = wish.apart_required;
            let chosen = placement::place(&candidates, &request)?;
            Ok(chosen.into_iter().map(|index| candidates[index].pool.clone()).collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::volumes::place::{Candidate, TooFewPools, Wish, place};

    #[test]
    fn the_released_placement_function_passes_its_constraints_on() {
        let pool = |name: &str, kept_apart| Candidate {
            pool: name.to_owned(),
            node: name.to_owned(),
            free_bytes: 1,
            kept_apart,
            ..Candidate::default()
        };
        let pools = vec![pool("a", 0), pool("b", 0), pool("c", 1)];
        let present = vec![(String::from("a"), String::new())];
        let wish = Wish { count: 3, present, ..Wish::default() };
        assert_eq!(place(pools.clone(), &wish).unwrap(), ["b", "c", "a"]);
        assert_eq!(place(pools, &Wish { apart_required: true, ..wish }), Err(TooFewPools { wanted: 3, found: 2 }));
    }
}
