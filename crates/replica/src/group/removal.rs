//! The gate before a replica leaves its group, and before it is deleted: one of the replicas that stay
//! must pass an audit. It is in the pools, so it holds for every cause and every control plane.

use std::cmp::Reverse;

use ballast_api::replica::{AuditReply, AuditResult};
use ballast_api::{BLOCK_SIZE, PoolId, ReplicaId};
use ballast_pool::Replica;
use tonic::Status;

use super::audit::{self, RESPONSE_WAIT};
use super::member::Member;
use crate::model::types::LogId;
use crate::transport::audit::{self as remote, CALL_TIMEOUT};
use crate::transport::directory::Directory;

const _: () = assert!(RESPONSE_WAIT.as_millis() < CALL_TIMEOUT.as_millis(), "the caller must outwait the audit");

/// Why replicas must stay for now.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unproven {
    #[error("reading replica {0} before another replica is removed")]
    Running(ReplicaId),
    #[error(
        "a replica is kept because it may hold the only good copy of {blocks} blocks, the first at offset {offset}; \
         fix the read errors, or overwrite those blocks and delete the snapshots that have them"
    )]
    MissingBlocks { blocks: u64, offset: u64 },
    #[error("a replica is kept because it may hold acknowledged writes that the others lack")]
    Forked,
    #[error("a replica is kept until one that stays is reachable, current and upgraded, and can be checked")]
    NoKeeper,
}

impl From<Unproven> for Status {
    fn from(reason: Unproven) -> Self {
        match reason {
            Unproven::Running(_) => Self::aborted(reason.to_string()),
            Unproven::MissingBlocks { .. } | Unproven::Forked => Self::data_loss(reason.to_string()),
            Unproven::NoKeeper => Self::unavailable(reason.to_string()),
        }
    }
}

/// A removal, as seen from the leader or from a leaving replica.
pub(crate) struct Removal<'a> {
    /// This pool's replica.
    pub store: &'a Replica,
    /// Its member, if it may be one of the keepers.
    pub member: Option<&'a Member>,
    pub directory: &'a Directory,
    /// Reverted disks may have forked this replica unnoticed.
    pub is_suspected: bool,
    /// The last entry of `store` that may have been acknowledged. The keeper must have it too.
    pub entry: Option<LogId>,
    pub leaving: Vec<(ReplicaId, PoolId)>,
    pub keepers: Vec<(ReplicaId, PoolId)>,
}

impl Removal<'_> {
    /// Succeeds if a keeper holds everything that the leaving replicas hold.
    pub(crate) async fn prove(mut self) -> Result<(), Unproven> {
        #[cfg(feature = "sim")]
        if crate::model::planted::Safeguard::Audit.is_disabled() {
            return Ok(());
        }
        self.leaving.retain(|(id, _)| !id.is_witness());
        if self.leaving.is_empty() {
            return Ok(());
        }
        self.keepers.retain(|(id, pool)| !id.is_witness() && self.leaving.iter().all(|(_, other)| other != pool));
        // The newest comes first, because a rebuild may have left it with placeholders.
        self.keepers.sort_by_key(|(id, pool)| (self.directory.is_silent(*pool), Reverse(*id)));
        let mut obstacle = Unproven::NoKeeper;
        for &(id, pool) in &self.keepers {
            let Some(reply) = self.audit(id, pool).await else { continue };
            match reply.result() {
                AuditResult::Complete => return Ok(()),
                AuditResult::Running => return Err(Unproven::Running(id)),
                AuditResult::Forked => return Err(Unproven::Forked),
                AuditResult::MissingBlocks => {
                    let offset = reply.missing_lba.saturating_mul(BLOCK_SIZE as u64);
                    obstacle = Unproven::MissingBlocks { blocks: reply.missing_blocks, offset };
                }
                _ => {}
            }
        }
        Err(obstacle)
    }

    async fn audit(&self, keeper: ReplicaId, pool: PoolId) -> Option<AuditReply> {
        let mut request = remote::request(self.store.volume(), keeper, &self.leaving, self.entry);
        request.forked = self.store.is_forked();
        request.suspected = self.is_suspected;
        if let Some(member) = self.member.filter(|member| member.config().replica == keeper) {
            return Some(audit::poll(member, &request).await);
        }
        remote::call(self.directory, pool, request).await
    }
}
