//! `history`, and `rewind --freeze`, `--release`, `--open` and `--find`.
//!
//! They need rights only in the PVC's namespace, and never change its data.

mod args;
mod check;
mod clones;
mod find;
mod requests;

use ballast_api::k8s::VolumeHistory;
use ballast_api::rewind::Timeline;
use ballast_input::time;
use ballast_overview::command::Flags;
use ballast_overview::rewind::Table;
use serde::Serialize;
use serde_json::json;

pub use self::args::Explore;
pub(crate) use self::args::past;
use self::clones::Clones;
use self::requests::Purpose;
pub(crate) use self::requests::Requests;
use crate::args::{Format, Options};
use crate::error::Error;
use crate::mover::cluster::Cluster;
use crate::output::Output;
use crate::text::{escape, json, wrap};

/// The history of one PVC.
pub(crate) struct History<'a> {
    requests: Requests<'a>,
    format: Format,
    flags: Flags,
    report: &'a dyn Fn(&str),
}

impl<'a> History<'a> {
    pub(crate) fn new(
        cluster: &'a Cluster,
        namespace: &'a str,
        claim: &'a str,
        options: &Options,
        report: &'a dyn Fn(&str),
    ) -> Self {
        let requests = Requests { cluster, namespace, claim };
        Self { requests, format: options.output, flags: options.cluster_flags(), report }
    }

    pub(crate) async fn show(&self, from: Option<u64>, to: Option<u64>) -> Result<Output, Error> {
        check_order(from, to)?;
        let timeline = self.requests.read().await?.timeline()?.between(from, to);
        let table = Table::new(&timeline);
        let mut text = table.to_string();
        if let Some((from, to)) = table.zoom() {
            let flags = format!("--from {} --to {}", time::format(from), time::format(to));
            text += &self.advice("To zoom in on the busiest row", "history", &flags);
        }
        if let Some(second) = table.busiest_second() {
            let flags = format!("--open {}", time::format(second));
            text += &self.advice("To see the data before the busiest second", "rewind", &flags);
        }
        if timeline.frozen {
            text += &self.release_advice();
        }
        self.output(&timeline, &text)
    }

    pub(crate) async fn explore(&self, explore: &Explore, class: Option<&str>) -> Result<Output, Error> {
        match (&explore.find, explore.open) {
            (Some(file), _) => find::run(self, file, explore, class).await,
            (None, Some(second)) => self.open(second, class).await,
            (None, None) if explore.release => self.release().await,
            (None, None) => self.freeze().await,
        }
    }

    async fn freeze(&self) -> Result<Output, Error> {
        let available = self.hold(Purpose::Freeze).await?.status.unwrap_or_default().available;
        let oldest = available.first().map(|[first, _]| time::format(first.cast_unsigned()));
        let oldest = oldest.map(|oldest| format!(" It starts at {oldest}.")).unwrap_or_default();
        let text = wrap(0, &format!("The history of PVC {} is frozen.{oldest}", self.requests.claim));
        self.output(&json!({"frozen": true, "available": available}), &(text + &self.release_advice()))
    }

    /// Freezes the history, and only then removes what earlier commands of the same purpose have left.
    async fn hold(&self, purpose: Purpose) -> Result<VolumeHistory, Error> {
        // Listed first, so that two concurrent commands cannot remove each other's hold.
        let mut earlier = self.requests.holds(purpose).await?;
        let hold = self.requests.freeze(purpose).await?;
        // An earlier PVC of this name may have had another volume, which the new hold does not freeze.
        earlier.retain(|old| old.frozen_volume().is_none_or(|volume| hold.frozen_volume() == Some(volume)));
        self.remove(&earlier).await?;
        Ok(hold)
    }

    async fn remove(&self, holds: &[VolumeHistory]) -> Result<(), Error> {
        for hold in holds {
            if Purpose::Find.is_of(hold) {
                clones::sweep(self, hold).await?;
            }
            self.requests.delete(hold).await?;
        }
        Ok(())
    }

    async fn release(&self) -> Result<Output, Error> {
        let claim = self.requests.claim;
        self.remove(&self.requests.holds_of_volume().await?).await?;
        if self.requests.read().await?.status.frozen {
            return Err(Error::History(self.flags.apply(&format!(
                "another VolumeHistory still freezes the volume of PVC {claim}; see `kubectl get volumehistories -A`"
            ))));
        }
        self.output(&json!({"frozen": false}), &wrap(0, &format!("The history of PVC {claim} is released.")))
    }

    async fn open(&self, second: u64, class: Option<&str>) -> Result<Output, Error> {
        let reading = self.requests.read().await?;
        let timeline = reading.timeline()?;
        if !timeline.has(second) {
            return Err(unavailable(&timeline, second));
        }
        let name = Clones::new(self, &reading, class, None).await?.create(second).await?;
        let (Requests { namespace, claim, .. }, time) = (self.requests, time::format(second));
        let text = [
            wrap(0, &format!("PVC {name} is a clone of PVC {claim} at {time}. Mount it in a pod.")),
            wrap(0, &format!("To delete it, run `kubectl delete pvc {name} -n {namespace}`")),
            self.rewind_advice(second),
        ];
        self.output(&json!({"pvc": name, "time_s": second}), &text.concat())
    }

    fn advice(&self, goal: &str, command: &str, flags: &str) -> String {
        let Requests { namespace, claim, .. } = self.requests;
        wrap(0, &format!("{goal}, run `kubectl ballast {command} {claim} -n {namespace} {flags}`"))
    }

    fn rewind_advice(&self, second: u64) -> String {
        self.advice("To rewind to that second", "rewind", &format!("--to {} --scale", time::format(second)))
    }

    fn release_advice(&self) -> String {
        self.advice("Frozen history keeps growing. To release it", "rewind", "--release")
    }

    fn say(&self, line: &str) {
        (self.report)(&escape(&self.flags.apply(line)));
    }

    fn output(&self, value: &impl Serialize, text: &str) -> Result<Output, Error> {
        let text = if self.format == Format::Json { json(value)? } else { self.flags.apply(text) };
        Ok(Output { text, ..Output::default() })
    }
}

fn check_order(from: Option<u64>, to: Option<u64>) -> Result<(), Error> {
    match from.zip(to) {
        Some((from, to)) if from > to => Err(Error::History(format!("--from is later than {}", time::format(to)))),
        _ => Ok(()),
    }
}

fn unavailable(timeline: &Timeline, second: u64) -> Error {
    let ends = timeline.available.iter().flat_map(|(first, last)| [*first, *last]);
    let nearest = ends.min_by_key(|end| end.abs_diff(second));
    let nearest = nearest.map(|end| format!("; the nearest second is {}", time::format(end))).unwrap_or_default();
    Error::History(format!("{} is not in the history{nearest}", time::format(second)))
}

/// The start of the names of the objects that are created for a PVC. It leaves 23 characters of a host name.
pub(crate) fn prefix(claim: &str) -> &str {
    claim[..claim.floor_char_boundary(40)].trim_end_matches(['-', '.'])
}
