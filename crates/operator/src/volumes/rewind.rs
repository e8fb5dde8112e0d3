//! Applies a volume's rewind settings, and publishes the window that remains.

use ballast_api::control::{FreezeHistoryRequest, RewindWindowRequest};
use ballast_api::internal::describe_wipe;
use ballast_api::k8s::config::{Config, ConfigError};
use ballast_api::k8s::records::{SNAPSHOTS_ONLY, is_set};
use ballast_api::k8s::undelete::KEPT;
use ballast_api::k8s::{CStorVolume, VolumeHistory, labels};
use ballast_api::rewind::{SHORTENED, STATUS_ANNOTATION, Window};
use ballast_planner::view::View;
use futures_util::FutureExt as _;
use jiff::Timestamp;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::pool_calls;
use crate::api;
use crate::context::Context;
use crate::error::Error;
use crate::ids::volume_id;

/// A window that only moves on is published this often, in seconds.
const REFRESH: u64 = 60;
/// Likewise while the volume is written, or while its history does not fill the window.
const BUSY_REFRESH: u64 = 15;

/// The CSI driver's annotation that says whether a volume may still be formatted.
const CONTENT: &str = "openebs.io/content";
/// Annotation: [`UNUSED`], or the second by which the volume had been formatted.
const FIRST_USE: &str = "openebs.io/first-use";
const UNUSED: &str = "none";

/// `None` unless the volume was formatted while it had a window.
pub(super) fn first_use(volume: &CStorVolume) -> Option<i64> {
    volume.annotations().get(FIRST_USE)?.parse().ok()
}

/// Tells a search where the seconds end that no pod can mount.
async fn record_first_use(volumes: &Api<CStorVolume>, volume: &CStorVolume) -> kube::Result<()> {
    let value = match [CONTENT, FIRST_USE].map(|key| volume.annotations().get(key).map(String::as_str)) {
        [Some("blank" | "formatting"), None] => UNUSED.to_owned(),
        [Some("used"), Some(UNUSED)] => (jiff::Timestamp::now().as_second() + 1).to_string(),
        _ => return Ok(()),
    };
    api::merge(volumes, &volume.name_any(), &json!({ "metadata": { "annotations": { FIRST_USE: value } } })).await
}

/// The window in seconds and the budget in bytes.
fn wanted(volume: &CStorVolume) -> Result<(u32, u64), ConfigError> {
    let config = Config::parse(volume.annotations().get(labels::CONFIG).map_or("", String::as_str))?;
    let (window, budget) = (config.rewind_window()?, config.rewind_budget()?);
    Ok(if window == 0 || is_set(volume, SNAPSHOTS_ONLY) { (0, 0) } else { (window, budget) })
}

fn is_outdated(old: &Window, new: &Window) -> bool {
    let shape = |window: &Window| {
        let notes = (window.shortened, window.before_wipe_s, window.paused.clone());
        (window.window_s, window.frozen, notes, window.available.len())
    };
    let is_busy = old.used_bytes != new.used_bytes || new.written_bytes.iter().rev().take(2).any(|bytes| *bytes > 0);
    shape(old) != shape(new) || old.now_s.abs_diff(new.now_s) >= if is_busy { BUSY_REFRESH } else { REFRESH }
}

/// Freezes the history while a VolumeHistory asks for that, and releases it otherwise. Returns the new state.
pub(super) async fn apply_freeze(
    volume: &CStorVolume,
    leader: &str,
    is_frozen: bool,
    context: &Context,
) -> Result<bool, Error> {
    // An unsynced cache is empty, which must not release anything.
    if !matches!(context.histories.wait_until_ready().now_or_never(), Some(Ok(()))) {
        return Ok(is_frozen);
    }
    let name = volume.name_any();
    let holds = |history: &VolumeHistory| history.frozen_volume() == Some(&*name);
    let mut is_held = context.histories.find(holds).is_some();
    // A release deletes history, and the cache lags most after the CRDs were lost and the volume was adopted.
    if is_frozen && !is_held {
        let all = Api::<VolumeHistory>::all(context.client.clone()).list(&ListParams::default()).await;
        is_held = all.map_or(true, |all| all.iter().any(holds));
    }
    // An undelete brings the frozen history back too.
    let frozen = is_held && (!is_set(volume, SNAPSHOTS_ONLY) || volume.annotations().contains_key(KEPT));
    if frozen != is_frozen {
        let mut request = FreezeHistoryRequest::default();
        request.volume = volume_id(volume)?.to_bytes();
        request.frozen = frozen;
        context.processes.freeze_history(leader, request).await?;
    }
    Ok(frozen)
}

/// Returns the obstacle, if the volume does not record the history that it should.
pub(super) async fn reconcile(
    volumes: &Api<CStorVolume>,
    volume: &CStorVolume,
    view: &View,
    context: &Context,
) -> Result<Option<String>, Error> {
    if wanted(volume).is_ok_and(|(window_s, _)| window_s > 0) {
        record_first_use(volumes, volume).await?;
    }
    let id = volume_id(volume)?;
    let group = view.group.as_ref().filter(|group| group.has_quorum());
    let leader = group.and_then(|group| context.observations.replica(&group.pool, id));
    let Some(leader) = leader.filter(|leader| leader.is_leader()) else { return Ok(None) };
    let (status, published) = (leader.rewind.as_ref(), volume.annotations().get(STATUS_ANNOTATION));
    let report = group.and_then(|group| context.observations.report(&group.pool)).unwrap_or_default();
    let history = report.histories.iter().find(|history| history.volume == leader.volume);
    let window = Window::of(&report, &leader);
    let old = published.map(|text| serde_json::from_str::<Window>(text).unwrap_or_default());
    if old.as_ref().zip(window.as_ref()).map_or(old != window, |(old, new)| is_outdated(old, new)) {
        let text = window.as_ref().map(|window| json!(window).to_string());
        api::merge(volumes, &volume.name_any(), &json!({ "metadata": { "annotations": { STATUS_ANNOTATION: text } } }))
            .await?;
    }
    let wipe = window.as_ref().and_then(|window| window.before_wipe_s);
    let wipe_note = wipe.and_then(|second| Timestamp::from_second(second.try_into().ok()?).ok());
    let wipe_note = wipe_note.map(|time| describe_wipe(&time.to_string()));
    if let Some(note) = wipe_note.as_ref().filter(|_| wipe != old.as_ref().and_then(|old| old.before_wipe_s)) {
        context.publish_event(volume, true, "Wiped", note).await;
    }
    let is_frozen = match history {
        Some(history) => apply_freeze(volume, &pool_calls::leader(view, context)?.0, history.frozen, context).await?,
        None => false,
    };
    let (window_s, budget_bytes) = match wanted(volume) {
        Ok(wanted) => wanted,
        Err(error) => {
            return Ok(Some(format!("the rewind settings are invalid, so the current ones are kept: {error}")));
        }
    };
    if is_frozen && window_s == 0 {
        return Ok(Some(String::from("the rewind window stays on until its frozen history is released")));
    }
    if status.map_or((0, 0), |status| (status.window_s, status.budget_bytes)) != (window_s, budget_bytes) {
        let (endpoint, pool) = pool_calls::leader(view, context)?;
        let request = RewindWindowRequest { volume: id.to_bytes(), pool, window_s, budget_bytes };
        if let Err(error) = context.processes.set_rewind_window(&endpoint, request).await {
            return Ok(Some(format!("cannot set the rewind window: {error}")));
        }
    }
    Ok(window.and_then(|window| match window.paused {
        Some(reason) => Some(format!("no rewind history is recorded: {reason}")),
        None => window.shortened.then(|| SHORTENED.to_owned()),
    }))
}
