//! `kubectl ballast adopt`: creates the objects of pools and volumes again, from the operator's records of orphans.
//!
//! ```text
//! pools -> namespaces -> PVCs -> PersistentVolumes -> snapshots -> CStorVolumes -> standbys
//! ```
//! No object that exists is changed. A record lasts until its CStorVolume exists, so a repeat continues.

mod objects;
mod plan;
mod pools;
mod snapshot_names;
mod standbys;
mod volumes;

use ballast_api::k8s::internal::orphan::{self, Orphan};
use clap::Args;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Client;
use serde_json::json;

use self::objects::Created;
use crate::args::{Format, Options};
use crate::error::Error;
use crate::mover::cluster::Cluster;
use crate::output::Output;
use crate::text::{Table, json, wrap};
use crate::values::{namespace, object_name};

// A doc comment here would replace the command's own in `--help`.
#[allow(missing_docs)]
#[derive(Clone, Debug, Args)]
pub struct Adopt {
    /// Name or id of one volume [default: all pools and volumes]
    #[arg(value_name = "VOLUME", value_parser = object_name)]
    volume: Option<String>,
    /// Only list the objects that would be created
    #[arg(long)]
    dry_run: bool,
    /// The PVC to create, if the volume has none on record or its name is taken
    #[arg(long = "as", value_name = "NAMESPACE/PVC", value_parser = qualified_name, requires = "volume")]
    claim: Option<(String, String)>,
    /// The StorageClass with the settings of a volume that has none on record
    #[arg(long, value_name = "NAME", value_parser = object_name, requires = "volume")]
    class: Option<String>,
    /// Such a volume is a raw block device
    #[arg(long, requires = "class")]
    block: bool,
    /// Create this StoragePoolClaim for the pools that no claim lists
    #[arg(long, value_name = "NAME", value_parser = object_name, conflicts_with = "volume")]
    pool_claim: Option<String>,
    /// The layout that those pools were created with [default: striped, if each has one device]
    #[arg(long, value_name = "TYPE", value_parser = ["striped", "mirrored"], requires = "pool_claim")]
    pool_type: Option<String>,
    /// Delete the volume and its data instead
    #[arg(long, requires = "volume", conflicts_with_all = ["claim", "class", "dry_run"])]
    purge: bool,
    /// Confirm --purge
    #[arg(long, requires = "purge")]
    yes: bool,
}

fn qualified_name(text: &str) -> Result<(String, String), String> {
    let (first, second) = text.split_once('/').ok_or("write NAMESPACE/PVC")?;
    Ok((namespace(first).map_err(|error| error.to_string())?, object_name(second).map_err(|error| error.to_string())?))
}

/// One run of the command.
struct Run<'a> {
    args: &'a Adopt,
    cluster: Cluster,
    /// Ballast's.
    namespace: String,
    report: &'a dyn Fn(&str),
    created: Vec<Created>,
    /// What was not adopted, and why.
    problems: Vec<String>,
}

impl Adopt {
    /// Connects with the kubeconfig, and runs the command.
    pub async fn run(&self, options: &Options, report: &dyn Fn(&str)) -> Result<Output, Error> {
        self.run_with(crate::connect::connect(options).await?.0, options, report).await
    }

    /// Like [`Self::run`], through an existing client.
    pub async fn run_with(&self, client: Client, options: &Options, report: &dyn Fn(&str)) -> Result<Output, Error> {
        let cluster = Cluster::new(client, options);
        let namespace = cluster.ballast_namespace(options).await?;
        let mut run = Run { args: self, cluster, namespace, report, created: Vec::new(), problems: Vec::new() };
        if self.purge {
            let name = run.purge().await?;
            let text = match options.output {
                Format::Json => json(&json!({"volume": name, "purged": true}))?,
                Format::Table => wrap(0, &format!("Volume {name} is being deleted from its pools.")),
            };
            return Ok(Output { text, ..Output::default() });
        }
        if self.volume.is_none() {
            Box::pin(run.adopt_pools()).await?;
        }
        Box::pin(run.adopt_volumes()).await?;
        run.output(options.output)
    }
}

impl Run<'_> {
    /// The operator's records, each with its ConfigMap.
    async fn records(&self) -> Result<Vec<(ConfigMap, Orphan)>, Error> {
        let maps =
            self.cluster.list(&self.cluster.within::<ConfigMap>(&self.namespace), orphan::LABEL, |_| true).await?;
        Ok(maps.into_iter().filter_map(|map| Orphan::of(&map).map(|orphan| (map, orphan))).collect())
    }

    fn output(&self, format: Format) -> Result<Output, Error> {
        let mut table = Table::new(&[if self.args.dry_run { "WOULD CREATE" } else { "CREATED" }, "NAME"], &[]);
        self.created.iter().for_each(|Created { kind, name }| table.row([kind, name]));
        let text = match format {
            Format::Json => {
                json(&json!({"dry_run": self.args.dry_run, "items": self.created, "problems": self.problems}))?
            }
            Format::Table if self.created.is_empty() => String::new(),
            Format::Table => table.to_string(),
        };
        let mut remarks: String = self.problems.iter().map(|problem| wrap(0, problem)).collect();
        if self.created.is_empty() && self.problems.is_empty() {
            remarks = wrap(0, "There is nothing to adopt.");
        }
        let failure = (!self.problems.is_empty()).then(|| String::from("not everything is adopted; see above"));
        Ok(Output { text, remarks, failure })
    }
}
