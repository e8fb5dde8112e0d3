//! `kubectl ballast undelete`: lists the volumes of deleted PVCs, binds one again, or purges it.

mod bind;
mod list;
mod problem;
mod volume;

use clap::Args;
use kube::{Client, ResourceExt as _};
use serde_json::json;

use self::problem::Problem;
use self::volume::KeptVolume;
use crate::args::{Format, Options};
use crate::error::Error;
use crate::mover::cluster::Cluster;
use crate::output::Output;
use crate::scope::Scope;
use crate::text::{json, wrap};
use crate::values::object_name;

// A doc comment here would replace the command's own in `--help`.
#[allow(missing_docs)]
#[derive(Clone, Debug, Args)]
pub struct Undelete {
    /// Name of the deleted PVC [default: list the kept volumes]
    #[arg(value_name = "PVC", value_parser = object_name)]
    claim: Option<String>,
    /// Give the PVC another name
    #[arg(long = "as", value_name = "NAME", value_parser = object_name, requires = "claim", conflicts_with = "purge")]
    new_name: Option<String>,
    /// The volume, if several PVCs of that name were deleted
    #[arg(long, value_name = "NAME", value_parser = object_name, requires = "claim")]
    volume: Option<String>,
    /// Delete the kept volume and its data now
    #[arg(long, requires = "claim")]
    purge: bool,
    /// Confirm --purge
    #[arg(long)]
    yes: bool,
}

impl Undelete {
    /// Connects with the kubeconfig, and runs the command.
    pub async fn run(&self, options: &Options) -> Result<Output, Error> {
        self.run_with(crate::connect::connect(options).await?.0, options).await
    }

    /// Like [`Self::run`], through an existing client.
    pub async fn run_with(&self, client: Client, options: &Options) -> Result<Output, Error> {
        if options.all_namespaces && self.claim.is_some() {
            return Err(Problem::AllNamespaces.into());
        }
        let namespace = options.namespace.clone().unwrap_or_else(|| client.default_namespace().to_owned());
        let scope = Scope((!options.all_namespaces).then(|| namespace.clone()));
        let cluster = Cluster::new(client, options);
        let mut all = KeptVolume::list(&cluster, options.ballast_namespace.as_deref()).await?;
        all.retain(|volume| scope.contains(volume.kept.claim.metadata.namespace.as_ref()));
        let Some(claim) = &self.claim else { return list::show(&all, &scope, options.output) };

        let chosen = self.choose(all, &namespace, claim)?;
        let (volume, name) = (chosen.object.name_any(), self.new_name.as_ref().unwrap_or(claim));
        let sentence = if self.purge {
            if !self.yes {
                return Err(Problem::Unconfirmed(volume).into());
            }
            if chosen.purge(&cluster).await? {
                format!("Volume {volume} is deleted.")
            } else {
                format!("Volume {volume} will be deleted with its last VolumeSnapshot.")
            }
        } else {
            Box::pin(bind::bind(&cluster, &chosen, name)).await?;
            let secret = chosen.secret().map(|secret| format!(" Its pods need Secret {secret}.")).unwrap_or_default();
            format!("Created PVC {namespace}/{name} with volume {volume}.{secret}")
        };
        let text = match options.output {
            Format::Json => {
                json(&json!({"namespace": namespace, "pvc": name, "volume": volume, "purged": self.purge}))?
            }
            Format::Table => wrap(0, &sentence),
        };
        Ok(Output { text, ..Output::default() })
    }

    /// Never guesses: the newest volume of a name is often an empty replacement.
    fn choose(&self, mut all: Vec<KeptVolume>, namespace: &str, claim: &str) -> Result<KeptVolume, Problem> {
        all.retain(|one| {
            one.kept.claim.name_any() == claim && self.volume.as_ref().is_none_or(|name| *name == one.object.name_any())
        });
        if all.len() > 1 {
            return Err(Problem::Ambiguous(all.iter().map(|one| one.object.name_any()).collect()));
        }
        all.pop().ok_or_else(|| Problem::NotKept(format!("{namespace}/{claim}")))
    }
}
