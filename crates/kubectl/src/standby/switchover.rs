//! `standby switchover`: requests the final upload of a schedule's PVCs, and waits for it.

use ballast_api::k8s::backup::extended::{ContinuousStatus, VolumeSchedule};
use jiff::Timestamp;
use kube::ResourceExt as _;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::Run;
use super::args::Wait;
use crate::error::Error;
use crate::mover::cluster::POLL;
use crate::output::Output;
use crate::text::units::or_dash;
use crate::text::wrap;

pub(super) async fn run(run: &Run<'_>, name: &str, wait: Wait) -> Result<Output, Error> {
    let api = run.cluster.within::<VolumeSchedule>(&run.namespace);
    let read = async || {
        let schedule = run.cluster.list(&api, "", |schedule| schedule.name_any() == name).await?.pop();
        let missing = || Error::NoMatch(format!("namespace {} has no VolumeSchedule {name}", run.namespace));
        let schedule = schedule.ok_or_else(missing)?;
        if schedule.spec.continuous.is_none() || schedule.spec.suspend {
            return Err(Error::Standby(format!("schedule {name} is suspended, or has no spec.continuous")));
        }
        Ok(schedule)
    };
    let (uid, request) = (read().await?.uid(), Timestamp::now().to_string());
    let patch = json!({"metadata": {"uid": uid}, "spec": {"continuous": {"switchover": request}}});
    run.cluster.merge(&api, name, &patch).await?;

    let (began, mut shown) = (Instant::now(), String::new());
    loop {
        sleep(POLL).await;
        let schedule = read().await?;
        if schedule.spec.continuous.and_then(|continuous| continuous.switchover).as_ref() != Some(&request) {
            return Err(Error::Standby(String::from(
                "someone else has changed the request, or the CRDs are too old for it",
            )));
        }
        let status = schedule.status.and_then(|status| status.continuous).unwrap_or_default();
        if status.switchover.as_ref() == Some(&request) {
            return finished(run, &status);
        }
        if began.elapsed().as_secs() >= wait.timeout {
            return Err(Error::Standby(format!("timed out, but the request stays in effect ({})", status.message)));
        }
        if !status.message.is_empty() && status.message != shown {
            run.say(&status.message);
            shown = status.message;
        }
    }
}

fn finished(run: &Run<'_>, status: &ContinuousStatus) -> Result<Output, Error> {
    let claims: Vec<&str> = status.uploads.iter().flat_map(|upload| &upload.claims).map(String::as_str).collect();
    let text = [
        wrap(
            0,
            &format!(
                "The location has every write to {}, as of {}.",
                claims.join(", "),
                or_dash(status.instant.as_deref())
            ),
        ),
        wrap(0, "Keep their pods stopped. At the other site, promote the standbys with --planned."),
    ];
    run.output(&json!({"pvcs": claims, "instant": status.instant}), &text.concat())
}
