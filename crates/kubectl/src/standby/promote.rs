//! `standby promote`: rewind if asked, show the instants, ask, and promote.

use ballast_api::k8s::standby::{Phase, VolumeStandby};
use ballast_input::time;
use jiff::Timestamp;
use kube::ResourceExt as _;

use super::args::Promote;
use super::goal::{Goal, INVALID_TIME, TYPED_TIME, current, has_begun_promotion};
use super::{Run, view};
use crate::error::Error;
use crate::history::past;

/// A smaller lag suggests that the source is still running.
const LIVE_SECONDS: u64 = 60;
/// For this long, the same relative `--to` counts as a repeat of the command.
const REPEAT_SECONDS: u64 = 3600;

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
        if is_requested(&standby) {
            if typed.is_none_or(|typed| standby.spec.time == time || was_typed(&standby, typed)) {
                requested.push(standby);
            } else {
                run.fail(&standby, "its promotion was already requested, and not to that time");
            }
        } else if args.planned && standby.spec.time.is_some() {
            run.fail(&standby, "it is rewound; use rewind --resume, or omit --planned");
        } else if let Some(why) = obstacle(&standby, time.is_some()) {
            run.fail(&standby, why);
        } else {
            new.push(standby);
        }
    }
    if args.planned {
        new = run.pursue(new, Goal::Final, args.wait).await?;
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
        let question = match args.planned {
            true => "Promote, with the source's last write? This cannot be undone.",
            false => "Promote, and give up all later writes? This cannot be undone.",
        };
        if !args.yes && !confirm(question) {
            let rest = if time.is_some() { ", and the standbys stay rewound until rewind --resume" } else { "" };
            return Err(Error::Standby(format!("not confirmed; nothing was promoted{rest}")));
        }
    }
    requested.append(&mut new);
    run.pursue(requested, Goal::Promote, args.wait).await
}

fn is_requested(standby: &VolumeStandby) -> bool {
    standby.spec.promote || has_begun_promotion(standby)
}

fn was_typed(standby: &VolumeStandby, typed: &str) -> bool {
    standby.annotations().get(TYPED_TIME).is_some_and(|earlier| earlier == typed)
}

/// A repeated command keeps its time. A relative one would otherwise move, perhaps past the mistake.
/// If it may as well be a new command, the user must choose, because the earlier time discards more data.
fn resolve(typed: &str, selected: &[VolumeStandby]) -> Result<String, Error> {
    let now = u64::try_from(Timestamp::now().as_second()).unwrap_or_default();
    let second = time::past(typed, now).map_err(|error| Error::Standby(format!("--to: {error}")))?;
    let is_absolute = time::past(typed, now + 1).is_ok_and(|later| later == second);
    let open: Vec<&VolumeStandby> =
        selected.iter().filter(|standby| !is_requested(standby) && obstacle(standby, true).is_none()).collect();
    let earlier = match selected.iter().find_map(|standby| earlier_time(standby, typed)) {
        Some(earlier) if !is_absolute && !open.is_empty() && earlier != second => earlier,
        _ => return Ok(time::format(second)),
    };
    let is_recent = second.checked_sub(earlier).is_some_and(|age| age <= REPEAT_SECONDS);
    if is_recent && open.iter().all(|standby| earlier_time(standby, typed) == Some(earlier)) {
        return Ok(time::format(earlier));
    }
    Err(Error::Standby(format!(
        "'{typed}' meant {} in an earlier command, and now means {}; pass one of these times to --to",
        time::format(earlier),
        time::format(second)
    )))
}

/// The time that an earlier command with the same `--to` has set.
fn earlier_time(standby: &VolumeStandby, typed: &str) -> Option<u64> {
    if was_typed(standby, typed) { past(standby.spec.time.as_deref()?).ok() } else { None }
}

/// Such a standby would be promoted at some later time, to an instant that the user has not seen.
fn obstacle(standby: &VolumeStandby, will_rewind: bool) -> Option<&'static str> {
    let is_rewound =
        current(standby).is_some_and(|status| status.phase == Phase::Rewound && status.reason != INVALID_TIME);
    match standby.phase() {
        Phase::Failed => Some("it has failed"),
        Phase::Pending => Some("it holds no whole backup yet"),
        _ if !will_rewind && standby.spec.time.is_some() && !is_rewound => {
            Some("its rewind has not finished; wait for it, or use rewind --resume")
        }
        Phase::Rewound | Phase::Rewinding if !will_rewind && standby.spec.time.is_none() => {
            Some("it was resumed, and does not show its newest instant yet; try again")
        }
        _ => None,
    }
}

fn has_live_source(standby: &VolumeStandby) -> bool {
    let is_final = standby.status.as_ref().is_some_and(|status| status.is_final);
    standby.phase() == Phase::Following && !is_final && view::lag_seconds(standby).is_some_and(|lag| lag < LIVE_SECONDS)
}
