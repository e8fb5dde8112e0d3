//! What a command asks of a standby, and whether the operator has done it.

use ballast_api::k8s::revert::{COMPLETED, FAILED};
use ballast_api::k8s::standby::{Phase, VolumeStandby, VolumeStandbyStatus};
use jiff::Timestamp;
use serde_json::{Value, json};

/// Annotation on a VolumeStandby: the value of `promote --to` as the user wrote it.
pub(super) const TYPED_TIME: &str = "openebs.io/promote-request";
/// The values of `status.reason` with which a rewind never finishes.
const UNREACHABLE_TIME: [&str; 2] = [INVALID_TIME, "TooEarly"];
pub(super) const INVALID_TIME: &str = "InvalidTime";
const CLAIM_LOST: &str = "ClaimLost";

#[derive(Clone, Copy)]
pub(super) enum Goal<'a> {
    Drill(&'a str),
    Rewind {
        time: &'a str,
        typed: Option<&'a str>,
    },
    Resume,
    /// It has the source's last write. Only the source can bring that about.
    Final,
    Promote,
}

pub(super) enum Verdict {
    Reached,
    Waiting(String),
    Failed(String),
}

/// The status, if it describes the present spec.
pub(super) fn current(standby: &VolumeStandby) -> Option<&VolumeStandbyStatus> {
    standby.status.as_ref().filter(|status| Some(status.observed_generation) == standby.metadata.generation)
}

pub(super) fn has_begun_promotion(standby: &VolumeStandby) -> bool {
    matches!(standby.phase(), Phase::Promoting | Phase::Promoted)
}

impl Goal<'_> {
    pub(super) fn patch(self, standby: &VolumeStandby) -> Value {
        // A promotion that waits for another time must not start at this one.
        let set_time = |time: Option<&str>, typed: Option<&str>| {
            let spec = json!({"time": time, "promote": false});
            json!({"metadata": {"annotations": {TYPED_TIME: typed}}, "spec": spec})
        };
        let mut patch = match self {
            Self::Drill(suffix) => json!({"spec": {"drill": suffix}}),
            Self::Rewind { time, typed } => set_time(Some(time), typed),
            Self::Resume => set_time(None, None),
            Self::Final => json!({}),
            // The time is the one that the user has confirmed, even if someone has changed it since.
            Self::Promote => json!({"spec": {"time": standby.spec.time, "promote": true}}),
        };
        patch["metadata"]["uid"] = json!(standby.metadata.uid);
        patch
    }

    fn is_requested(self, standby: &VolumeStandby) -> bool {
        match self {
            Self::Drill(suffix) => standby.spec.drill.as_deref() == Some(suffix),
            Self::Rewind { time, .. } => standby.spec.time.as_deref() == Some(time),
            Self::Resume | Self::Final => standby.spec.time.is_none(),
            Self::Promote => standby.spec.promote,
        }
    }

    /// The verdict on a standby whose spec no longer matters.
    pub(super) fn final_verdict(self, standby: &VolumeStandby) -> Option<Verdict> {
        let status = standby.status.as_ref()?;
        match (status.phase, self) {
            (Phase::Failed, _) => Some(Verdict::Failed(format!("it has failed: {}", status.message))),
            (Phase::Promoted, Self::Promote) => Some(promoted(standby, status)),
            (Phase::Promoting, Self::Promote) => Some(waiting("Promoting", &status.message)),
            (Phase::Promoting | Phase::Promoted, _) => Some(Verdict::Failed(String::from("it is promoted already"))),
            _ => None,
        }
    }

    pub(super) fn verdict(self, standby: &VolumeStandby) -> Verdict {
        if let Some(verdict) = self.final_verdict(standby) {
            return verdict;
        }
        if !self.is_requested(standby) {
            return Verdict::Failed(String::from("someone else has changed its spec"));
        }
        let Some(status) = current(standby) else { return waiting("Waiting for Ballast's operator", "") };
        match (self, status.phase, &status.drill) {
            (Self::Drill(suffix), _, Some(drill)) if drill.name == suffix => match drill.phase.as_str() {
                COMPLETED => Verdict::Reached,
                FAILED => Verdict::Failed(format!("drill {suffix} has failed: {}", drill.message)),
                _ => waiting("Cloning", &drill.message),
            },
            // After an invalid time, the phase may still be that of an earlier rewind.
            (Self::Rewind { .. }, ..) if UNREACHABLE_TIME.contains(&status.reason.as_str()) => {
                Verdict::Failed(format!("{}; choose another time, or use rewind --resume", status.message))
            }
            (Self::Rewind { .. }, Phase::Rewound, _) | (Self::Resume, Phase::Following, _) => Verdict::Reached,
            (Self::Final, ..) if status.is_final && status.reason.is_empty() => Verdict::Reached,
            (Self::Final, ..) => waiting("Waiting for the final state of `standby switchover`", &status.message),
            (_, phase, _) => waiting(&format!("{phase:?}"), &status.message),
        }
    }
}

fn promoted(standby: &VolumeStandby, status: &VolumeStandbyStatus) -> Verdict {
    let parse = |text: Option<&str>| text?.parse::<Timestamp>().ok();
    match (parse(status.instant.as_deref()), parse(standby.spec.time.as_deref())) {
        // The operator ignores a time that is set after the promotion has begun.
        (Some(instant), Some(time)) if instant.as_second() > time.as_second() => {
            Verdict::Failed(format!("another request has promoted it at {instant}, which is after {time}"))
        }
        _ if status.reason == CLAIM_LOST => Verdict::Failed(status.message.clone()),
        _ => Verdict::Reached,
    }
}

fn waiting(state: &str, message: &str) -> Verdict {
    Verdict::Waiting(if message.is_empty() { state.to_owned() } else { format!("{state}: {message}") })
}
