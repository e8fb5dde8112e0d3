//! `kubectl ballast salvage`: asks the operator for a salvage, shows its report, and confirms that report.

use ballast_api::k8s::records::{self, DISCARD_REFUSED, Record as _, SALVAGE_CONFIRM, SALVAGE_FROM, SALVAGE_REPORTED};
use ballast_api::k8s::{CStorPool, CStorVolume, labels};
use clap::Args;
use k8s_openapi::api::core::v1::Event;
use kube::{Api, Client, ResourceExt as _};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::args::{Format, Options};
use crate::error::Error;
use crate::mover::cluster::{Cluster, POLL, unless};
use crate::output::Output;
use crate::text::{escape, json, wrap};
use crate::values::object_name;

/// How often to look for each response of the operator.
const POLLS: u32 = 120;

// A doc comment here would replace the command's own in `--help`.
#[allow(missing_docs)]
#[derive(Clone, Debug, Args)]
pub struct Salvage {
    /// Name of the PVC
    #[arg(value_name = "PVC", value_parser = object_name)]
    claim: String,
    /// Restart the volume from its replica in this pool
    #[arg(long, value_name = "POOL", value_parser = object_name, required_unless_present = "discard")]
    from: Option<String>,
    /// Delete the forked, failed or former replica in this pool instead
    #[arg(long, value_name = "POOL", value_parser = object_name, conflicts_with = "from")]
    discard: Option<String>,
    /// Proceed; without this flag, a terminal is asked, and a script only gets the report
    #[arg(long, short)]
    yes: bool,
}

struct Run<'a> {
    cluster: Cluster,
    volume: CStorVolume,
    report: &'a dyn Fn(&str),
    agrees: &'a dyn Fn(&str) -> bool,
}

impl Salvage {
    /// Connects with the kubeconfig, and runs the command. `agrees` asks the user.
    pub async fn run(
        &self,
        options: &Options,
        report: &dyn Fn(&str),
        agrees: &dyn Fn(&str) -> bool,
    ) -> Result<Output, Error> {
        self.run_with(crate::connect::connect(options).await?.0, options, report, agrees).await
    }

    /// Like [`Self::run`], through an existing client.
    pub async fn run_with(
        &self,
        client: Client,
        options: &Options,
        report: &dyn Fn(&str),
        agrees: &dyn Fn(&str) -> bool,
    ) -> Result<Output, Error> {
        let namespace = options.namespace.clone().unwrap_or_else(|| client.default_namespace().to_owned());
        let cluster = Cluster::new(client, options);
        let volume = cluster.volume_of(&namespace, &self.claim, options).await?;
        let run = Run { cluster, volume, report, agrees: &|question| self.yes || agrees(question) };
        let (claim, pool) = (&self.claim, self.from.as_ref().or(self.discard.as_ref()).map_or("", String::as_str));
        let sentence = if self.from.is_some() {
            run.salvage(pool).await?;
            format!(
                "PVC {namespace}/{claim} is salvaged. Check its data. Then free each of its other pools with `kubectl \
                 ballast salvage {claim} -n {namespace} --discard POOL`, so that its replicas can be rebuilt."
            )
        } else {
            run.discard(pool).await?;
            format!("The replica in pool {pool} is deleted.")
        };
        let text = match options.output {
            Format::Json => {
                json(&json!({"namespace": namespace, "pvc": claim, "from": self.from, "discarded": self.discard}))?
            }
            Format::Table => wrap(0, &sentence),
        };
        Ok(Output { text, ..Output::default() })
    }
}

impl Run<'_> {
    async fn salvage(&self, pool: &str) -> Result<(), Error> {
        self.annotate(None, json!({SALVAGE_FROM: pool, SALVAGE_REPORTED: null, SALVAGE_CONFIRM: null})).await?;
        let decided = self.decide().await;
        if decided.is_err() {
            // A request that stayed would stop the volume's repairs.
            self.annotate(None, json!({SALVAGE_FROM: null, SALVAGE_CONFIRM: null})).await?;
        }
        decided?;
        let is_done = |volume: &CStorVolume| record(volume).is_some_and(|salvage| salvage.done);
        self.wait("the salvage continues", is_done).await
    }

    /// Returns when the operator has recorded that the salvage begins.
    async fn decide(&self) -> Result<(), Error> {
        let has = |volume: &CStorVolume, key| volume.annotations().contains_key(key);
        self.wait("there is no report", |volume| has(volume, SALVAGE_REPORTED) || !has(volume, SALVAGE_FROM)).await?;
        // The status follows the annotation.
        sleep(2 * POLL).await;
        let reported = self.current().await?;
        let Some(subject) = reported.annotations().get(SALVAGE_REPORTED) else { return Err(self.refusal().await) };
        (self.report)(&escape(&reported.status.as_ref().map(|status| status.message.clone()).unwrap_or_default()));
        if !(self.agrees)("Salvage the volume, and lose those writes?") {
            return Err(Error::Recovery(String::from("nothing was changed; add --yes to salvage the volume")));
        }
        for _ in 0..POLLS {
            let now = self.current().await?;
            if record(&now) != record(&reported) {
                return Ok(());
            } else if !has(&now, SALVAGE_FROM) {
                return Err(self.refusal().await);
            } else if now.annotations().get(SALVAGE_REPORTED) != Some(subject) {
                return Err(Error::Recovery(String::from("the replicas have changed since the report; run it again")));
            } else if !has(&now, SALVAGE_CONFIRM) {
                unless(&[409], self.annotate(now.resource_version(), json!({SALVAGE_CONFIRM: "true"})).await)?;
            }
            sleep(POLL).await;
        }
        Err(self.stuck("the salvage has not begun").await)
    }

    async fn discard(&self, pool: &str) -> Result<(), Error> {
        let (pools, failed) = (self.cluster.all::<CStorPool>(), |text: String| Err(Error::Recovery(text)));
        let id = records::volume_id(&self.volume).map(|id| id.to_string()).unwrap_or_default();
        let key = format!("{}{id}", labels::PENDING_DELETION);
        if self.cluster.get(&pools, pool).await?.is_none() {
            return failed(format!("there is no pool {pool}"));
        }
        if !(self.agrees)(&format!("Delete the replica in pool {pool}, with any data that only it holds?")) {
            return failed(String::from("data that only this replica holds would be lost; add --yes to delete it"));
        }
        let request = json!({"metadata": {"annotations": {&key: "true", DISCARD_REFUSED: null}}});
        self.cluster.merge(&pools, pool, &request).await?;
        for _ in 0..POLLS {
            sleep(POLL).await;
            let annotations = self.cluster.get(&pools, pool).await?.and_then(|now| now.metadata.annotations);
            if !annotations.as_ref().is_some_and(|all| all.contains_key(&key)) {
                return annotations.and_then(|mut all| all.remove(DISCARD_REFUSED)).map_or(Ok(()), failed);
            }
        }
        failed(format!("pool {pool} has not responded; it deletes the replica when it does"))
    }

    fn api(&self) -> Api<CStorVolume> {
        self.cluster.within(&self.volume.namespace().unwrap_or_default())
    }

    async fn current(&self) -> Result<CStorVolume, Error> {
        let found = self.cluster.get(&self.api(), &self.volume.name_any()).await?;
        found.ok_or_else(|| Error::Recovery(String::from("the volume was deleted")))
    }

    async fn annotate(&self, version: Option<String>, annotations: Value) -> Result<(), Error> {
        let mut patch = json!({"metadata": {"annotations": annotations}});
        if let Some(version) = version {
            patch["metadata"]["resourceVersion"] = json!(version);
        }
        self.cluster.merge(&self.api(), &self.volume.name_any(), &patch).await
    }

    async fn wait(&self, otherwise: &str, is_reached: impl Fn(&CStorVolume) -> bool) -> Result<(), Error> {
        for _ in 0..POLLS {
            if is_reached(&self.current().await?) {
                return Ok(());
            }
            sleep(POLL).await;
        }
        Err(self.stuck(otherwise).await)
    }

    async fn stuck(&self, what: &str) -> Error {
        let status = self.current().await.ok().and_then(|volume| volume.status).unwrap_or_default();
        Error::Recovery(format!("{what}; the volume's status is: {}", status.message))
    }

    async fn refusal(&self) -> Error {
        let events = self.cluster.within::<Event>(&self.volume.namespace().unwrap_or_default());
        let is_refusal = |event: &Event| {
            event.involved_object.uid == self.volume.uid() && event.reason.as_deref() == Some("SalvageRefused")
        };
        let all = self.cluster.list(&events, "", is_refusal).await.unwrap_or_default();
        let why = all.into_iter().max_by_key(|event| event.creation_timestamp()).and_then(|event| event.message);
        Error::Recovery(format!("the salvage was refused: {}", why.as_deref().unwrap_or("see the volume's events")))
    }
}

fn record(volume: &CStorVolume) -> Option<records::Salvage> {
    records::Salvage::read(volume).ok().flatten()
}
