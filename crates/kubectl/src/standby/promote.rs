//! `standby promote`: rewind if asked, show the instants, ask, and promote.

use ballast_api::k8s::standby::{Phase, VolumeStandby};
use ballast_input::time;
use kube::ResourceExt as _;

use super::args::Promote;
use super::goal::{Goal, TYPED_TIME, current, has_begun_promotion};
use super::{Run, view};
use crate::error::Error;
use crate::history::past;

/// A smaller lag suggests that the source is still running.
const LIVE_SECONDS: u64 = 60;

/// Returns the standbys that are promoted.
pub(super) async fn run(
    run: &mut Run<'_>,
    args: &Promote,
    confirm: &dyn Fn(&str) -> bool,
) -> Result<Vec<VolumeStandby>, Error> {
    let selected = if args.all { run.list().await? } else { run.named(&args.names).await? };
    if selected.is_empty() {
        return Err(Error::NoMatch(String::from("no VolumeStandby was found; check -n or -A")));
    }
    let typed = args.to.as_deref();
    let time = typed.map(|typed| resolve(typed, &selected)).transpose()?;
    let (mut requested, mut new) = (Vec::new(), Vec::new());
    for standby in selected {
        if standby.spec.promote || has_begun_promotion(&standby) {
            if typed.is_none_or(|typed| standby.spec.time == time || was_typed(&standby, typed)) {
                requested.push(standby);
            } else {
                run.fail(&standby, "its promotion was already requested, and not to that time");
            }
        } else if let Some(why) = obstacle(&standby, time.is_some()) {
            run.fail(&standby, why);
        } else {
            new.push(standby);
        }
    }
    // A rewind hides how new the data is.
    let live: Vec<String> = new.iter().filter(|standby| has_live_source(standby)).map(view::title).collect();
    if let Some(time) = &time
        && !new.is_empty()
    {
        run.say(&format!("Rewinding to {time}"));
        new = run.pursue(new, Goal::Rewind { time, typed }, args.wait).await?;
    }
    if !new.is_empty() {
        for line in view::table(&new).lines() {
            run.say(line);
        }
        for title in live {
            run.say(&format!("Warning: the source of {title} still seems to be writing; stop it first if you can"));
        }
        for failure in &run.failures {
            run.say(&format!("Will not promote {failure}"));
        }
        if !args.yes && !confirm("Promote, and give up all later writes? This cannot be undone.") {
            let rest = if time.is_some() { ", and the standbys stay rewound until rewind --resume" } else { "" };
            return Err(Error::Standby(format!("not confirmed; nothing was promoted{rest}")));
        }
    }
    requested.append(&mut new);
    run.pursue(requested, Goal::Promote, args.wait).await
}

fn was_typed(standby: &VolumeStandby, typed: &str) -> bool {
    standby.annotations().get(TYPED_TIME).is_some_and(|earlier| earlier == typed)
}

/// A repeated command keeps its time. A relative one would otherwise move, perhaps past the mistake.
fn resolve(typed: &str, selected: &[VolumeStandby]) -> Result<String, Error> {
    let second = past(typed).map_err(|error| Error::Standby(format!("--to: {error}")))?;
    let unfinished = selected.iter().filter(|standby| !matches!(standby.phase(), Phase::Promoted | Phase::Failed));
    let earlier = unfinished
        .filter(|standby| was_typed(standby, typed))
        .find_map(|standby| past(standby.spec.time.as_deref()?).ok());
    Ok(time::format(earlier.map_or(second, |earlier| earlier.min(second))))
}

/// Such a standby would be promoted at some later time, to an instant that the user has not seen.
fn obstacle(standby: &VolumeStandby, will_rewind: bool) -> Option<&'static str> {
    let is_rewound = current(standby).is_some_and(|status| status.phase == Phase::Rewound);
    match standby.phase() {
        Phase::Failed => Some("it has failed"),
        Phase::Pending => Some("it holds no whole backup yet"),
        _ if !will_rewind && standby.spec.time.is_some() && !is_rewound => {
            Some("its rewind has not finished; wait for it, or use rewind --resume")
        }
        _ => None,
    }
}

fn has_live_source(standby: &VolumeStandby) -> bool {
    standby.phase() == Phase::Following && view::lag_seconds(standby).is_some_and(|lag| lag < LIVE_SECONDS)
}
