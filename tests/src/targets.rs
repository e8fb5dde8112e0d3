//! The two targets of a cluster with a standby, and handovers between them.

use anyhow::{Context as _, Result, bail, ensure};
use ballast_api::control::{Empty, TargetVolumeStatus};
use ballast_rpc::tls::Role;
use ballast_rpc::{Endpoint, control};

use crate::cluster::Cluster;
use crate::process::{self, Signal, WAIT_TIMEOUT};

/// A target process, with regard to one volume.
pub struct Target {
    /// `target` or `standby`. The name says nothing about its present role.
    pub name: &'static str,
    /// Its process id.
    pub pid: u32,
    control: Endpoint,
    volume: String,
}

impl Target {
    /// Its own view of the volume.
    pub fn status(&self) -> Result<TargetVolumeStatus> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let query = async |channel| control::target(channel).status(Empty {}).await;
        let status = runtime.block_on(control::call(Role::Target, &self.control, WAIT_TIMEOUT, query))?;
        status.volumes.into_iter().find(|volume| volume.name == self.volume).context("the target lacks the volume")
    }
}

/// The targets by their roles.
pub struct Pair {
    /// The owner of the volume.
    pub serving: Target,
    /// Its successor.
    pub standby: Target,
}

impl Pair {
    /// Waits until one target serves the volume and the other stands by.
    pub fn find(cluster: &Cluster, volume: &str) -> Result<Self> {
        let mut found = Self::now(cluster, volume);
        process::wait_until(WAIT_TIMEOUT, || {
            if found.is_err() {
                found = Self::now(cluster, volume);
            }
            found.is_ok()
        });
        found
    }

    fn now(cluster: &Cluster, volume: &str) -> Result<Self> {
        let status = cluster.status()?;
        let target = |name: &'static str| -> Result<Target> {
            let pid = status.pid(name).filter(|pid| process::alive(*pid)).context("a target does not run")?;
            let control = Endpoint::Unix(cluster.data_dir().join(format!("run/{name}.sock")));
            Ok(Target { name, pid, control, volume: volume.to_owned() })
        };
        let (first, second) = (target("target")?, target("standby")?);
        let states = [first.status()?.state, second.status()?.state];
        match (states[0].as_str(), states[1].as_str()) {
            ("online", "standby") => Ok(Self { serving: first, standby: second }),
            ("standby", "online") => Ok(Self { serving: second, standby: first }),
            _ => bail!("the targets of {volume} are {states:?}"),
        }
    }

    /// Waits for the serving target to exit. Returns whether it has handed the volume over, which leaves the
    /// successor as the owner. After any other exit, a standby waits for two seconds.
    pub fn wait_for_exit(&self) -> Result<bool> {
        ensure!(
            process::wait_until(WAIT_TIMEOUT, || !process::alive(self.serving.pid)),
            "the old target does not exit"
        );
        Ok(self.standby.status().is_ok_and(|status| status.state != "standby"))
    }

    /// Stops the serving target, which must have a session. Fails unless it hands the volume over.
    pub fn hand_over(&self) -> Result<()> {
        process::signal(self.serving.pid, Signal::TERM);
        ensure!(self.wait_for_exit()?, "the {} exited without handing the volume over", self.serving.name);
        Ok(())
    }
}
