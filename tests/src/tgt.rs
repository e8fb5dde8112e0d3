//! Debian's tgt as a reference target. A failure against it cannot be a bug in Ballast's target.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Context, Result, bail};
use tempfile::TempDir;

use crate::cluster::own_portal;
use crate::process::{self, WAIT_TIMEOUT};
use crate::scratch;

const IQN: &str = "iqn.2026-01.io.ballast.tests:tgt";

/// A tgtd that serves a sparse file as LUN 1. Dropping it kills the daemon and removes the file.
pub struct Tgt {
    dir: TempDir,
    portal: SocketAddr,
    more_portals: Vec<SocketAddr>,
    network: Option<String>,
    daemon: Option<Child>,
}

impl Tgt {
    /// Creates the file and starts the daemon, inside the network namespace if one is given.
    pub fn start(size: u64, portal: Option<SocketAddr>, network: Option<&str>) -> Result<Self> {
        Self::start_at(size, &[portal.unwrap_or_else(own_portal)], network)
    }

    /// Like [`Self::start`], with several portals.
    pub fn start_at(size: u64, portals: &[SocketAddr], network: Option<&str>) -> Result<Self> {
        let dir = scratch::directory()?;
        let (&portal, more_portals) = portals.split_first().context("a target without a portal")?;
        let more_portals = more_portals.to_vec();
        let mut tgt = Self { dir, portal, more_portals, network: network.map(str::to_owned), daemon: None };
        File::create(tgt.file())?.set_len(size)?;
        tgt.up()?;
        Ok(tgt)
    }

    /// The LUN's backing file.
    pub fn file(&self) -> PathBuf {
        self.dir.path().join("unit.img")
    }

    /// A directory for the test's files.
    pub fn scratch(&self) -> &Path {
        self.dir.path()
    }

    /// Where the target listens.
    pub fn portal(&self) -> SocketAddr {
        self.portal
    }

    /// The LUN's iSCSI URL.
    pub fn url(&self) -> String {
        format!("iscsi://{}/{IQN}/1", self.portal)
    }

    /// The target's name.
    pub fn iqn(&self) -> &'static str {
        IQN
    }

    /// The control port number. It names a socket in `/var/run`, so it is derived from the PID to avoid collisions.
    fn control(&self) -> String {
        // tgtd truncates it to 16 bits. The portal's port distinguishes the daemons of one process.
        (1024 + (std::process::id() * 7 + u32::from(self.portal.port())) % 30000).to_string()
    }

    fn admin(&self, arguments: &[&str]) -> Result<String> {
        process::run(
            Command::new("tgtadm").args(["-C", &self.control(), "--lld", "iscsi"]).args(arguments),
            WAIT_TIMEOUT,
        )
    }

    /// Starts the daemon (again).
    pub fn up(&mut self) -> Result<()> {
        let mut command = match &self.network {
            Some(network) => {
                let mut command = process::bound("ip");
                command.args(["netns", "exec", network, "tgtd"]);
                command
            }
            None => process::bound("tgtd"),
        };
        command.args(["-f", "-C", &self.control(), "--iscsi", &format!("portal={}", self.portal)]);
        let log = File::create(self.dir.path().join("tgtd.log"))?;
        self.daemon = Some(command.stdout(log.try_clone()?).stderr(log).spawn()?);
        if !process::wait_until(WAIT_TIMEOUT, || self.admin(&["--mode", "target", "--op", "show"]).is_ok()) {
            bail!("tgtd does not respond\n{}", process::tail(&self.dir.path().join("tgtd.log"), 20));
        }
        for portal in &self.more_portals {
            self.admin(&["--mode", "portal", "--op", "new", "--param", &format!("portal={portal}")])?;
        }
        let file = self.file().to_string_lossy().into_owned();
        let unit = ["--mode", "logicalunit", "--tid", "1", "--lun", "1"];
        self.admin(&["--mode", "target", "--op", "new", "--tid", "1", "--targetname", IQN])?;
        self.admin(&[&unit[..], &["--op", "new", "--backing-store", &file]].concat())?;
        self.admin(&[&unit[..], &["--op", "update", "--params", "thin_provisioning=1"]].concat())?;
        // By default tgt refuses data digests, even if the initiator requires them.
        let digests = ["--name", "DataDigest", "--value", "None,CRC32C"];
        self.admin(&[&["--mode", "target", "--op", "update", "--tid", "1"], &digests[..]].concat())?;
        self.admin(&["--mode", "target", "--op", "bind", "--tid", "1", "--initiator-address", "ALL"])?;
        Ok(())
    }

    /// Kills the daemon with SIGKILL.
    pub fn kill(&mut self) -> Result<()> {
        if let Some(mut daemon) = self.daemon.take() {
            daemon.kill()?;
            daemon.wait()?;
        }
        // A killed daemon leaves its control socket behind.
        let socket = format!("/var/run/tgtd/socket.{}", self.control());
        for path in [format!("{socket}.lock"), socket] {
            let _may_not_exist = std::fs::remove_file(path);
        }
        Ok(())
    }
}

impl Drop for Tgt {
    fn drop(&mut self) {
        let _best_effort = self.kill();
    }
}
