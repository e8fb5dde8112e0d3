//! Verifies a completed VolumeBackup once for each value of `spec.verify`.

use ballast_api::k8s::backup::extended::{DAMAGED, INCONCLUSIVE, INTACT, VolumeBackup, VolumeBackupStatus};
use kube::ResourceExt as _;

use super::context::Context;
use super::error::Error;
use super::{Next, SOON, jobs};
use crate::job::Action;
use crate::job::object::{Kind, REQUEST};
use crate::job::state::State;
use crate::model::rfc3339;

pub(super) async fn reconcile(
    context: &Context,
    mut backup: VolumeBackup,
    mut status: VolumeBackupStatus,
    request: String,
) -> Result<Next, Error> {
    let (result, message) = match advance(context, &backup, &status, &request).await {
        Ok(verdict) => verdict,
        Err(error @ Error::Api(_)) => return Err(error),
        Err(Error::Waiting(note)) => {
            status.message = format!("verifying: {note}");
            return context.save(&mut backup, &status).await.map(|()| Some(SOON));
        }
        // A verification that cannot start must not hold retention up, so it ends like one that failed.
        Err(Error::Blocked(reason) | Error::Failed(reason)) => (INCONCLUSIVE, reason),
    };
    let mut verification = status.verification.take().unwrap_or_default();
    // Only a complete read can show that known damage is gone.
    if result != INCONCLUSIVE || verification.result != DAMAGED {
        (verification.result, verification.message) = (result.to_owned(), message.clone());
    }
    (verification.request, verification.time) = (request, rfc3339(context.services.now()));
    status.verification = Some(verification);
    status.message.clear();
    context.save(&mut backup, &status).await?;
    match result {
        INTACT => context.events.normal(&backup, "Verified", "every object is intact").await,
        DAMAGED => context.events.warning(&backup, DAMAGED, &message).await,
        _ => context.events.warning(&backup, "VerificationFailed", &message).await,
    }
    context.sweep.notify_one();
    Ok(None)
}

/// Returns the result and its message, or `Waiting` until there is one.
async fn advance(
    context: &Context,
    backup: &VolumeBackup,
    status: &VolumeBackupStatus,
    request: &str,
) -> Result<(&'static str, String), Error> {
    let Some(observed) = jobs::observe(context, Kind::Verify, &backup.uid().unwrap_or_default()).await? else {
        let annotations = [(REQUEST.to_owned(), request.to_owned())].into();
        jobs::start_on_stored(context, backup, status, Action::Verify, annotations).await?;
        return Err(Error::Waiting(String::from("0%")));
    };
    if observed.job.annotations().get(REQUEST).is_none_or(|served| served != request) {
        context.sweep.notify_one();
        return Err(Error::Waiting(String::from("waiting for the Job of an earlier request to be removed")));
    }
    match observed.state {
        State::Active(note) if note.is_empty() => Err(Error::Waiting(format!("{}%", observed.percent.unwrap_or(0)))),
        State::Active(note) => Err(Error::Waiting(note)),
        State::Failed(reason) => Err(Error::Failed(reason)),
        State::Succeeded => match observed.report.map(|report| report.damage) {
            Some(Some(damage)) => Ok((DAMAGED, damage)),
            Some(None) => Ok((INTACT, String::new())),
            None => Err(Error::Failed(String::from("the Job's pod was removed before its result was read"))),
        },
    }
}
