//! An audit: a replica that stays shows that it holds every block that the leaving replicas hold.
//!
//! It reads all its blocks from the media, and fetches the damaged ones. A block may stay damaged only if
//! every leaving replica certainly lacks it too.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::PoolId;
use ballast_api::replica::{AuditReply, AuditRequest, AuditResult};
use ballast_pool::{PoolError, Replica};
use tokio::time::{Instant, sleep, timeout};

use super::audits::Report;
use super::member::Member;
use super::scan::{Scan, Unreadable};
use crate::model::codec::{log_id_from_wire, log_id_of};
use crate::model::types::{LogId, generation};
use crate::storage::loss::{lacks, loss_of};
use crate::transport::directory::Directory;
use crate::transport::link::Link;

/// The most replicas that one audit covers.
pub(crate) const MAX_LEAVING: usize = 8;
/// How long a request waits for its audit, so that a small volume needs only one request.
pub(super) const RESPONSE_WAIT: Duration = Duration::from_secs(1);
/// How long the replica may take to apply the entries that the audit must cover.
const APPLY_WAIT: Duration = Duration::from_secs(10);
const APPLY_POLL: Duration = Duration::from_millis(20);

fn reply(result: AuditResult) -> AuditReply {
    let mut reply = AuditReply::default();
    reply.set_result(result);
    reply
}

fn has_passed(store: &Replica, entry: &LogId) -> bool {
    store.applied().as_ref().map(log_id_of).is_some_and(|applied| applied >= *entry || applied.index >= entry.index)
}

/// Whether the replica certainly has an entry that it has passed.
fn confirms(store: &Replica, entry: &LogId) -> bool {
    let first_known = store.log_mark(entry.index).or(store.log_state().purged);
    first_known.is_some_and(|mark| log_id_of(&mark).leader_id == entry.leader_id)
}

/// Starts the audit that `request` describes, unless it runs already, and reports its state.
pub(crate) async fn poll(member: &Member, request: &AuditRequest) -> AuditReply {
    let (store, directory) = (member.store(), member.directory());
    // A salvage has given up the writes of earlier generations.
    let applied =
        request.applied.map(log_id_from_wire).filter(|id| generation(id.leader_id.term) >= member.generation());
    let obstacle = || {
        let is_whole = store.is_consistent() && store.corrupt_map().is_none() && loss_of(store).is_none();
        if !is_whole || member.config().replica.is_witness() || member.is_waiting() {
            return Some(AuditResult::Unfit);
        }
        let is_forked = applied.is_some_and(|id| {
            request.forked
                || (has_passed(store, &id) && (lacks(store, &id) || (request.suspected && !confirms(store, &id))))
        });
        is_forked.then_some(AuditResult::Forked)
    };
    if let Some(result) = obstacle() {
        return reply(result);
    }
    let links = request.leaving.iter().map(|leaving| directory.link(PoolId::from_slice(&leaving.pool).ok()?).ok());
    let Some(links) = links.collect::<Option<Vec<_>>>() else { return reply(AuditResult::Unfit) };
    let ids = request.leaving.iter().map(|leaving| leaving.replica).collect();
    let start = |previous| run(store.clone(), directory.clone(), links, applied, previous);
    let mut report = member.audits().get_or_start(ids, &store.known_damage(), start);
    let finished = async { report.wait_for(Option::is_some).await.ok()?.as_ref()?.deliver() };
    let Ok(unreadable) = timeout(RESPONSE_WAIT, finished).await else { return reply(AuditResult::Running) };
    match (obstacle(), unreadable) {
        (Some(result), _) => reply(result),
        (None, None) => reply(AuditResult::Unfit),
        (None, Some(Unreadable { first_missing: None, .. })) => reply(AuditResult::Complete),
        (None, Some(Unreadable { first_missing: Some((lba, _)), missing, .. })) => {
            let mut reply = reply(AuditResult::MissingBlocks);
            reply.missing_blocks = missing;
            reply.missing_lba = lba.0;
            reply
        }
    }
}

async fn run(
    store: Replica,
    directory: Directory,
    leaving: Vec<Arc<Link>>,
    applied: Option<LogId>,
    previous: Option<Unreadable>,
) -> Report {
    let failed = || Report::new(None, Vec::new());
    let deadline = Instant::now() + APPLY_WAIT;
    while applied.is_some_and(|id| !has_passed(&store, &id)) {
        if Instant::now() >= deadline {
            return failed();
        }
        sleep(APPLY_POLL).await;
    }
    for link in leaving.iter().filter(|link| link.protocol().is_none()) {
        // Only its version shows whether it can tell an unreadable block from a missing one.
        _ = timeout(RESPONSE_WAIT, link.reach()).await;
    }
    read(&Scan { store: &store, directory: &directory, leaving: &leaving }, previous).await.unwrap_or_else(|error| {
        tracing::warn!(volume = %store.volume(), %error, "an audit could not read this replica");
        failed()
    })
}

async fn read(scan: &Scan<'_>, previous: Option<Unreadable>) -> Result<Report, PoolError> {
    // While the same block stands in the way, reading everything again would gain nothing.
    let mut again = Unreadable::default();
    scan.check_each(Vec::from_iter(previous.as_ref().and_then(|found| found.first_missing)), &mut again).await?;
    if again.missing > 0 {
        return Ok(Report::new(previous, Vec::new()));
    }
    let mut found = scan.all().await?;
    // A placeholder may have arrived through the log, behind the scan.
    let known = scan.store.known_damage();
    if found.missing == 0 {
        scan.check_each(known.clone(), &mut found).await?;
        scan.store.flush_repairs().await?;
    }
    tracing::info!(volume = %scan.store.volume(), missing_blocks = found.missing, "audit finished");
    Ok(Report::new(Some(found), known))
}
