//! What a volume with three replicas may go through, and the verdict that both modes must reach.

use ballast_api::control::{DamagedRange, DeviceStatus, MemberStatus, PoolStatus, ReplicaStatus};
use ballast_api::{Cause, PoolId, VolumeId};

/// The id of the volume.
pub const VOLUME: VolumeId = VolumeId::from_bytes([7; 16]);

/// The id of the pool with the replica `number`, which counts from 1.
pub fn pool_id(number: u8) -> PoolId {
    PoolId::from_bytes([number; 16])
}

/// What the processes report, and what follows from that.
#[derive(Clone, Debug)]
pub struct Situation {
    /// What has happened.
    pub name: &'static str,
    /// The status of `pool-1` to `pool-3`. `None` if the pool hangs.
    pub pools: [Option<PoolStatus>; 3],
    /// Whether the target serves the volume.
    pub is_served: bool,
    /// What holds the volume.
    pub hold: Option<Cause>,
    /// The volume's state.
    pub phase: &'static str,
    /// A part of its message.
    pub message: &'static str,
    /// Whether `pool-3` is Degraded.
    pub is_pool_degraded: bool,
}

impl Situation {
    fn healthy() -> Self {
        let member = |number: u8| MemberStatus {
            replica: number.into(),
            pool: pool_id(number).to_bytes(),
            voter: true,
            matched_index: Some(9),
            in_contact: Some(true),
            ..MemberStatus::default()
        };
        let pool = |number: u8| {
            let replica = ReplicaStatus {
                volume: VOLUME.to_bytes(),
                replica: number.into(),
                role: String::from(if number == 1 { "leader" } else { "follower" }),
                leader: 1,
                term: 1,
                last_index: 9,
                applied_index: 9,
                members: [1, 2, 3].map(member).to_vec(),
                ..ReplicaStatus::default()
            };
            Some(PoolStatus { pool: pool_id(number).to_bytes(), replicas: vec![replica], ..PoolStatus::default() })
        };
        let pools = [1, 2, 3].map(pool);
        Self { name: "", pools, is_served: true, hold: None, phase: "", message: "", is_pool_degraded: false }
    }

    fn pool(&mut self, number: usize) -> &mut PoolStatus {
        self.pools[number - 1].get_or_insert_default()
    }

    fn replica(&mut self, number: usize) -> &mut ReplicaStatus {
        &mut self.pool(number).replicas[0]
    }

    fn cut_off(&mut self, number: usize) {
        self.replica(1).members[number - 1].in_contact = Some(false);
    }

    fn hang(&mut self, number: usize) {
        self.cut_off(number);
        self.pools[number - 1] = None;
    }

    fn fail(&mut self, number: usize) {
        self.replica(number).role = String::from("failed");
        self.is_pool_degraded = true;
    }
}

/// The table.
pub fn all() -> Vec<Situation> {
    type Row = (&'static str, fn(&mut Situation), &'static str, &'static str);
    let rows: [Row; 17] = [
        ("nothing", |_| {}, "Healthy", ""),
        ("a pool hangs", |s| s.hang(3), "Degraded", "2 of 3 replicas are healthy"),
        ("two pools hang", |s| (2..=3).for_each(|n| s.hang(n)), "Offline", "no quorum: 1 of 3"),
        ("all pools hang", |s| s.pools = [None, None, None], "Offline", "3 of 3 replicas are not responding"),
        ("the leader is cut off", |s| (2..=3).for_each(|n| s.cut_off(n)), "Offline", "no quorum"),
        ("an election", |s| s.replica(1).role = String::from("candidate"), "Offline", "check the network"),
        ("a replica has failed", |s| s.fail(3), "Degraded", "2 of 3"),
        ("a replica is missing", |s| s.pool(3).replicas.clear(), "Degraded", "2 of 3"),
        ("a replica is forked", |s| s.replica(3).role = String::from("forked"), "Degraded", "pool-3"),
        ("a replica may have lost writes", |s| s.replica(3).recovering = true, "Degraded", "2 of 3"),
        ("a pool is full", |s| s.pool(2).read_only = true, "Degraded", "no free space in pool-2"),
        (
            "a block is lost",
            |s| s.replica(1).damage.push(DamagedRange { blocks: 1, ..Default::default() }),
            "Degraded",
            "4 KiB",
        ),
        (
            "a mirror has lost a leg",
            |s| (s.pool(3).devices, s.is_pool_degraded) = (vec![DeviceStatus::default()], true),
            "Healthy",
            "",
        ),
        ("the target is down", |s| s.is_served = false, "Offline", "the target is not"),
        ("a restore has failed", |s| s.hold = Some(Cause::RestoreFailed), "Offline", "held"),
        ("a revert was abandoned", |s| s.hold = Some(Cause::RevertAbandoned), "Offline", "held"),
        (
            "a standby lacks a replica",
            |s| s.hold = Some(Cause::Standby).inspect(|_| s.hang(3)),
            "Offline",
            "held; 2 of 3",
        ),
    ];
    let build = |(name, change, phase, message): Row| {
        let mut situation = Situation { name, phase, message, ..Situation::healthy() };
        change(&mut situation);
        situation
    };
    rows.into_iter().map(build).collect()
}
