//! `kubectl ballast self-test`: takes a scratch volume through the events that a real one meets, under a writer that
//! checks every write.

mod objects;
mod report;
mod scratch;
mod steps;

use std::time::Duration;

use clap::Args;

use self::report::{Report, Step};
use self::scratch::Scratch;
use crate::args::{Format, Options};
use crate::error::Error;
use crate::mover::cluster::Cluster;
use crate::output::Output;
use crate::text::json;
use crate::values::{object_name, seconds};

// A doc comment here would replace the command's own in `--help`.
#[allow(missing_docs)]
#[derive(Clone, Debug, Args)]
pub struct SelfTest {
    /// StorageClass to test [default: the only one of Ballast's CSI driver]
    #[arg(long, value_name = "CLASS", value_parser = object_name)]
    class: Option<String>,
    /// Run the test's pods on this node, and tolerate its NoSchedule taints
    #[arg(long, value_name = "NAME", value_parser = object_name)]
    node: Option<String>,
    /// Ballast's image, for those pods [default: that of the operator]
    #[arg(long, value_name = "IMAGE")]
    image: Option<String>,
    /// Secret in Ballast's namespace for pulling the image
    #[arg(long, value_name = "NAME", value_parser = object_name)]
    image_pull_secret: Option<String>,
    /// Time limit of each step, such as 10m
    #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = seconds)]
    timeout: u64,
}

impl SelfTest {
    /// Connects with the kubeconfig, and runs the test. `interrupted` returns whenever the user asks to stop: the
    /// first time ends the test, and the second time its cleanup.
    pub async fn run(
        &self,
        options: &Options,
        progress: &dyn Fn(&str),
        mut interrupted: impl AsyncFnMut(),
    ) -> Result<Output, Error> {
        let cluster = Cluster::new(crate::connect::connect(options).await?.0, options);
        let stopped = || Error::SelfTest(String::from("interrupted"));
        let scratch = tokio::select! {
            planned = Scratch::plan(cluster, self, options) => planned?,
            () = interrupted() => return Err(stopped()),
        };
        let mut report = Report::new(&scratch.class, progress);
        let tested = tokio::select! {
            tested = Box::pin(steps::run(&scratch, &mut report)) => tested,
            () = interrupted() => Err(stopped()),
        };
        if let Err(error) = tested {
            report.fail(&error);
        }
        report.begin(Step::CleanUp);
        let removed = tokio::select! {
            removed = scratch.remove() => removed,
            () = interrupted() => Err(stopped()),
        };
        match removed {
            Ok(()) => report.pass(),
            Err(error) => {
                report.fail(&format!("{error}; remove what is left with `kubectl delete namespace {}`", scratch.name));
            }
        }
        let text = match options.output {
            Format::Json => json(&report)?,
            Format::Table => report.text(),
        };
        Ok(Output { text, remarks: String::new(), failure: report.failure() })
    }

    fn step_timeout(&self) -> Duration {
        Duration::from_secs(self.timeout)
    }
}
