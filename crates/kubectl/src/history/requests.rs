//! Asks the operator about a PVC's history, through VolumeHistory objects.

use std::time::Duration;

use ballast_api::k8s::VolumeHistory;
use ballast_api::k8s::history::{Phase, VolumeHistorySpec, VolumeHistoryStatus};
use ballast_api::rewind::Timeline;
use kube::api::PostParams;
use kube::{Api, ResourceExt as _};
use tokio::time::{Instant, sleep};

use super::prefix;
use crate::error::Error;
use crate::mover::cluster::Cluster;

/// Label of a hold: the name of its [`Purpose`].
const PURPOSE: &str = "openebs.io/frozen-by";
const POLL: Duration = Duration::from_millis(250);
/// Covers a failover of the operator or of the volume.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The command that created a hold: a VolumeHistory that freezes.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Freeze,
    Find,
}

impl Purpose {
    fn name(self) -> &'static str {
        match self {
            Self::Freeze => "freeze",
            Self::Find => "find",
        }
    }

    pub(super) fn is_of(self, hold: &VolumeHistory) -> bool {
        hold.labels().get(PURPOSE).is_some_and(|name| name == self.name())
    }
}

/// The operator's response to a request that does not freeze.
pub(crate) struct Reading {
    /// Of the request, which no longer exists.
    pub(super) uid: String,
    pub(crate) status: VolumeHistoryStatus,
}

impl Reading {
    pub(crate) fn timeline(&self) -> Result<Timeline, Error> {
        let no_window = || Error::History(String::from("the volume has no rewind window; see docs/operate/rewind.md"));
        self.status.timeline().as_ref().map(Timeline::from).ok_or_else(no_window)
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Requests<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) namespace: &'a str,
    pub(crate) claim: &'a str,
}

impl Requests<'_> {
    fn api(&self) -> Api<VolumeHistory> {
        self.cluster.within(self.namespace)
    }

    pub(crate) async fn read(&self) -> Result<Reading, Error> {
        let response = self.ask(None).await?;
        self.delete(&response).await?;
        match response.phase() {
            Phase::Ready => {
                Ok(Reading { uid: response.uid().unwrap_or_default(), status: response.status.unwrap_or_default() })
            }
            _ => Err(Error::History(format!("cannot read the history of PVC {}: {}", self.claim, why(&response)))),
        }
    }

    /// Returns the new hold once the volume's leader has confirmed it.
    pub(super) async fn freeze(&self, purpose: Purpose) -> Result<VolumeHistory, Error> {
        let (hold, claim) = (self.ask(Some(purpose)).await?, self.claim);
        match hold.phase() {
            Phase::Ready => Ok(hold),
            Phase::Failed => {
                self.delete(&hold).await?;
                Err(Error::History(format!("cannot freeze the history of PVC {claim}: {}", why(&hold))))
            }
            _ => Err(Error::History(format!(
                "the history of PVC {claim} is not frozen yet: {}; VolumeHistory {} will freeze it as soon as possible",
                why(&hold),
                hold.name_any()
            ))),
        }
    }

    pub(super) async fn holds(&self, purpose: Purpose) -> Result<Vec<VolumeHistory>, Error> {
        let is_wanted =
            |one: &VolumeHistory| one.spec.freeze && one.spec.claim_name == self.claim && purpose.is_of(one);
        self.cluster.list(&self.api(), "", is_wanted).await.map_err(explain)
    }

    /// The holds on the PVC's volume, whichever name it had then, and not those on an earlier volume of its name.
    pub(super) async fn holds_of_volume(&self) -> Result<Vec<VolumeHistory>, Error> {
        let response = self.ask(None).await?;
        self.delete(&response).await?;
        let volume = response.status.as_ref().map(|status| &*status.volume).filter(|volume| !volume.is_empty());
        let Some(volume) = volume else {
            return Err(Error::History(format!("cannot find the volume of PVC {}: {}", self.claim, why(&response))));
        };
        let is_wanted = |one: &VolumeHistory| match one.frozen_volume() {
            Some(frozen) => frozen == volume,
            None => one.spec.freeze && one.spec.claim_name == self.claim,
        };
        self.cluster.list(&self.api(), "", is_wanted).await.map_err(explain)
    }

    pub(super) async fn delete(&self, request: &VolumeHistory) -> Result<(), Error> {
        self.cluster.delete(&self.api(), request).await
    }

    /// The result is still pending if the operator has not responded in time.
    async fn ask(&self, purpose: Option<Purpose>) -> Result<VolumeHistory, Error> {
        let mut new = VolumeHistory::new("", VolumeHistorySpec::default());
        self.claim.clone_into(&mut new.spec.claim_name);
        new.spec.freeze = purpose.is_some();
        new.metadata.name = None;
        new.metadata.generate_name = Some(format!("{}-{}-", prefix(self.claim), purpose.map_or("read", Purpose::name)));
        new.labels_mut().extend(purpose.map(|purpose| (PURPOSE.to_owned(), purpose.name().to_owned())));
        // A retry may create a duplicate. A reading expires, and all holds are released together.
        let create = async || self.api().create(&PostParams::default(), &new).await;
        let mut request = self.cluster.call("create a VolumeHistory", create).await.map_err(explain)?;
        let (name, began) = (request.name_any(), Instant::now());
        while request.phase() == Phase::Pending && began.elapsed() < TIMEOUT {
            sleep(POLL).await;
            let deleted = || Error::History(format!("VolumeHistory {name} was deleted"));
            request = self.cluster.get(&self.api(), &name).await?.ok_or_else(deleted)?;
        }
        Ok(request)
    }
}

fn why(request: &VolumeHistory) -> &str {
    let message = request.status.as_ref().map(|status| &*status.message).filter(|message| !message.is_empty());
    message.unwrap_or("Ballast's operator has not responded")
}

fn explain(error: Error) -> Error {
    match error {
        Error::Request { code: Some(404), .. } => {
            Error::History(format!("{error}; check the namespace, and that Ballast's chart is as new as this plugin"))
        }
        other => other,
    }
}
