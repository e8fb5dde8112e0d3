//! Stores each pool's stamp in a ConfigMap that the pools mount, and reports the writes that a pool's recovery has dropped.
//!
//! A pool compares itself with its stamp when it starts. That exposes disks that were restored from an older copy, and
//! needs neither a running operator nor another pool.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use ballast_api::control::DroppedWrites;
use ballast_api::internal::{StoredStamp, describe_dropped};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt as _;
use tokio::time::Instant;

use crate::api;
use crate::context::Context;
use crate::objects::metadata;

/// The ConfigMap. Its keys are the names of the pools.
pub(super) const STAMPS: &str = "ballast-stamps";
const POLL: Duration = Duration::from_secs(3);
/// The least time between two writes, unless a pool has restarted.
const WRITE_INTERVAL: Duration = Duration::from_secs(30);

/// Never returns.
pub(crate) async fn run(context: &Context) {
    let (mut dropped, mut written_at) = (HashMap::new(), None::<Instant>);
    loop {
        tokio::time::sleep(POLL).await;
        report_dropped_writes(&mut dropped, context).await;
        let current = context.unpacked(&context.config_maps, STAMPS);
        let stored = current.as_ref().and_then(|map| map.data.clone()).unwrap_or_default();
        let (wanted, has_restarted) = stamps(&stored, context);
        if wanted == stored || !(has_restarted || written_at.is_none_or(|at| at.elapsed() >= WRITE_INTERVAL)) {
            continue;
        }
        written_at = Some(Instant::now());
        let metadata = metadata(&context.options, STAMPS, []);
        let wanted = ConfigMap { metadata, data: Some(wanted), ..ConfigMap::default() };
        if let Err(error) = api::ensure(&context.own(), &wanted, None).await {
            tracing::warn!(%error, "cannot store the pools' stamps");
        }
    }
}

/// The stamps to store, and whether a pool has started since its last one. A pool that is down keeps its stamp.
fn stamps(stored: &BTreeMap<String, String>, context: &Context) -> (BTreeMap<String, String>, bool) {
    let (mut wanted, mut has_restarted) = (BTreeMap::new(), false);
    for name in context.pools.state().iter().map(|pool| pool.name_any()) {
        let observed = context.observations.fresh(&name).zip(context.observations.report(&name));
        let new = observed.and_then(|(observation, report)| StoredStamp::of(observation.id, &report));
        let old = stored.get(&name).and_then(|text| StoredStamp::parse(text));
        has_restarted |= old.zip(new).is_some_and(|(old, new)| old.opening != new.opening);
        wanted.extend(new.or(old).map(|stamp| (name, stamp.to_string())));
    }
    (wanted, has_restarted)
}

/// `seen` has the last report of each pool.
async fn report_dropped_writes(seen: &mut HashMap<String, Vec<DroppedWrites>>, context: &Context) {
    seen.retain(|name, _| context.pool(name).is_some());
    for pool in context.pools.state() {
        let Some(report) = context.observations.report(&pool.name_any()) else { continue };
        let known = seen.insert(pool.name_any(), report.dropped_writes.clone()).unwrap_or_default();
        for dropped in report.dropped_writes.iter().filter(|dropped| !known.contains(dropped)) {
            context.publish_event(&*pool, true, "WritesDropped", &describe_dropped(dropped)).await;
        }
    }
}
