//! Starts, stops, kills and inspects a `ballast up` cluster in a temporary directory.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use ballast_api::{Frontend, nvme};
use tempfile::TempDir;

use crate::process::{self, Signal, WAIT_TIMEOUT};
use crate::runner::leave_evidence;
use crate::scratch;
use crate::status::Status;
use crate::tools;

/// The iSCSI name of a volume.
pub fn iqn(volume: &str) -> String {
    format!("iqn.2016-09.com.openebs.cstor:{volume}")
}

/// Allocates a unique portal: a loopback address derived from this process's PID, and the next port. On 127.0.0.1,
/// another process could take the port while the target is down.
pub fn own_portal() -> SocketAddr {
    static PORT: AtomicU16 = AtomicU16::new(3260);
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    let address = Ipv4Addr::new(127, (high & 0x3f) + 1, middle, low);
    SocketAddr::V4(SocketAddrV4::new(address, PORT.fetch_add(1, Ordering::Relaxed)))
}

/// The NVMe/TCP portal beside an iSCSI portal: 4420 for 3260, and so on.
fn nvme_portal(iscsi: SocketAddr) -> SocketAddr {
    SocketAddr::new(iscsi.ip(), iscsi.port() + (nvme::PORT - 3260))
}

/// The cluster's configuration.
pub struct Options {
    /// Number of pools.
    pub pools: u32,
    /// Size of each pool's sparse file, as the command line takes it.
    pub pool_size: &'static str,
    /// Replicas of each volume.
    pub replicas: u32,
    /// The names and sizes of the volumes to create.
    pub volumes: Vec<(String, String)>,
    /// The target's portal. The default is [`own_portal`].
    pub portal: SocketAddr,
    /// Additional portals, which discovery also lists.
    pub more_portals: Vec<SocketAddr>,
    /// The portal of a standby target.
    pub standby: Option<SocketAddr>,
    /// The protocol of the volumes. If it is set, the targets listen for both protocols.
    pub protocol: Option<Frontend>,
    /// The network namespace to run in.
    pub network: Option<String>,
    /// The directory of CHAP accounts. Without it, logins need no authentication.
    pub chap: Option<PathBuf>,
    /// The rebuild rate limit per second, such as `8Mi`.
    pub rebuild_rate: Option<&'static str>,
    /// Further arguments of `ballast up`.
    pub arguments: &'static [&'static str],
}

impl Default for Options {
    /// Three pools of 4 GiB, three replicas, no volumes, and a unique portal.
    fn default() -> Self {
        Self {
            pools: 3,
            pool_size: "4Gi",
            replicas: 3,
            volumes: Vec::new(),
            portal: own_portal(),
            more_portals: Vec::new(),
            standby: None,
            protocol: None,
            network: None,
            chap: None,
            rebuild_rate: None,
            arguments: &[],
        }
    }
}

impl Options {
    /// The default options with these volumes.
    pub fn with_volumes(volumes: &[(&str, &str)]) -> Self {
        let volumes = volumes.iter().map(|(name, size)| ((*name).to_owned(), (*size).to_owned())).collect();
        Self { volumes, ..Self::default() }
    }
}

/// A `ballast up` cluster and its directory. Dropping it stops the cluster and removes the directory.
pub struct Cluster {
    options: Options,
    dir: TempDir,
    supervisor: Option<Child>,
    /// A standby volume, for whose target [`Self::wait_whole`] does not wait.
    pub unserved: Option<&'static str>,
    /// The program of `ballast up`, if it is not the binary under test.
    pub program: Option<PathBuf>,
}

impl Cluster {
    /// Starts a cluster and waits until it is healthy.
    pub fn start(options: Options) -> Result<Self> {
        let mut cluster = Self::stopped(options)?;
        cluster.up()?;
        Ok(cluster)
    }

    /// A cluster that has not been started yet.
    pub fn stopped(options: Options) -> Result<Self> {
        Ok(Self { options, dir: scratch::directory()?, supervisor: None, unserved: None, program: None })
    }

    /// The data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// A directory for the test's files, which is removed with the cluster.
    pub fn scratch(&self) -> &Path {
        self.dir.path()
    }

    /// Where the target listens.
    pub fn portal(&self) -> SocketAddr {
        self.options.portal
    }

    /// A volume's iSCSI URL, for libiscsi and qemu.
    pub fn url(&self, volume: &str) -> String {
        format!("iscsi://{}/{}/0", self.portal(), iqn(volume))
    }

    /// A volume's URL for the harness's own tools, with the portals of both targets.
    pub fn load_url(&self, volume: &str, protocol: Frontend) -> String {
        let is_nvme = protocol == Frontend::Nvme;
        let portals = std::iter::once(self.portal()).chain(self.options.standby);
        let portals = portals.map(|portal| if is_nvme { nvme_portal(portal) } else { portal });
        let portals = portals.map(|portal| portal.to_string()).collect::<Vec<_>>().join(",");
        format!("{protocol}://{portals}/{}{}", protocol.qualify(volume), if is_nvme { "" } else { "/0" })
    }

    /// A `ballast` command with the global arguments set.
    pub fn ballast(&self, arguments: &[&str]) -> Result<Command> {
        let mut command = Command::new(tools::ballast()?);
        command.args(arguments).arg("--data-dir").arg(self.data_dir());
        Ok(command)
    }

    /// The `ballast up` command of this cluster.
    pub fn up_command(&self) -> Result<Command> {
        let binary = self.program.clone().map_or_else(tools::ballast, Ok)?;
        let mut command = match &self.options.network {
            Some(network) => {
                let mut command = process::bound("ip");
                command.args(["netns", "exec", network]).arg(binary);
                command
            }
            None => process::bound(binary),
        };
        let options = &self.options;
        command.arg("up").arg("--data-dir").arg(self.data_dir());
        command.args(["--pools", &options.pools.to_string(), "--pool-size", options.pool_size]);
        command.args(["--replicas", &options.replicas.to_string(), "--portal", &options.portal.to_string()]);
        for portal in &options.more_portals {
            command.args(["--portal", &portal.to_string()]);
        }
        if let Some(standby) = options.standby {
            command.args(["--standby", &standby.to_string()]);
        }
        if let Some(protocol) = options.protocol {
            command.arg(format!("--protocol={protocol}")).arg(format!("--nvme-portal={}", nvme_portal(options.portal)));
            command.args(options.standby.map(|standby| format!("--nvme-standby={}", nvme_portal(standby))));
        }
        for (name, size) in &options.volumes {
            command.args(["--volume", &format!("{name}={size}")]);
        }
        if let Some(directory) = &options.chap {
            command.arg("--chap").arg(directory);
        }
        command.args(options.arguments);
        command.envs(options.rebuild_rate.map(|rate| ("BALLAST_REBUILD_RATE", rate)));
        Ok(command)
    }

    /// Starts or restarts `ballast up`, and waits until the cluster is healthy.
    pub fn up(&mut self) -> Result<()> {
        self.spawn()?;
        self.wait_whole(WAIT_TIMEOUT).map(drop)
    }

    /// Starts `ballast up` without waiting for it.
    pub fn spawn(&mut self) -> Result<()> {
        self.spawn_command(self.up_command()?)
    }

    /// Like [`Self::spawn`], with a modified [`Self::up_command`].
    pub fn spawn_command(&mut self, mut command: Command) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.dir.path().join("up.log"))?;
        let child = command.stdout(log.try_clone()?).stderr(log).spawn().context("cannot start ballast up")?;
        self.supervisor = Some(child);
        Ok(())
    }

    /// Runs `ballast status` and parses its output.
    pub fn status(&self) -> Result<Status> {
        let mut command = self.ballast(&["status", "--output", "json"])?;
        let text = process::run(&mut command, Duration::from_secs(20))?;
        serde_json::from_str(&text).with_context(|| format!("ballast status printed no such JSON:\n{text}"))
    }

    /// The pools and their counters, from `ballast pool list`.
    pub fn pools(&self) -> Result<Vec<crate::status::Pool>> {
        let text = process::run(&mut self.ballast(&["pool", "list", "--output", "json"])?, Duration::from_secs(20))?;
        serde_json::from_str(&text).with_context(|| format!("ballast pool list printed no such JSON:\n{text}"))
    }

    /// Waits until all processes are running, all volumes are healthy and the portal accepts connections.
    pub fn wait_whole(&mut self, limit: Duration) -> Result<Status> {
        let started = Instant::now();
        loop {
            if let Some(status) = self.supervisor.as_mut().map(Child::try_wait).transpose()?.flatten() {
                bail!("ballast up ended by itself: {status}");
            }
            let result = self.status();
            if let Ok(status) = &result {
                let expected = self.options.volumes.iter().all(|(name, _)| status.volume(name).is_some());
                if status.is_whole_with(self.unserved) && expected && self.portal_is_reachable() {
                    return result;
                }
            }
            if started.elapsed() > limit {
                bail!("not whole within {} s; status: {result:#?}", limit.as_secs());
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn portal_is_reachable(&self) -> bool {
        // A portal in another network namespace is unreachable from here, so rely on the status alone.
        self.options.network.is_some() || TcpStream::connect_timeout(&self.portal(), Duration::from_secs(2)).is_ok()
    }

    /// Sends SIGKILL to one supervised process, and returns its PID.
    pub fn kill(&self, name: &str) -> Result<u32> {
        let pid = self.status()?.pid(name).with_context(|| format!("{name} does not run"))?;
        process::signal(pid, Signal::KILL);
        Ok(pid)
    }

    /// Waits until a killed process has restarted with a new PID and the cluster is healthy.
    pub fn wait_replaced(&mut self, name: &str, old_pid: u32) -> Result<Status> {
        let replaced = process::wait_until(WAIT_TIMEOUT, || {
            self.status().is_ok_and(|status| status.pid(name).is_some_and(|pid| pid != old_pid))
        });
        if !replaced {
            bail!("{name} was killed and did not come back within {} s", WAIT_TIMEOUT.as_secs());
        }
        self.wait_whole(WAIT_TIMEOUT)
    }

    /// Sends SIGKILL to all processes, starting with the supervisor so that it restarts none.
    pub fn kill_everything(&mut self) -> Result<()> {
        let mut victims: Vec<u32> = self.supervisor.as_ref().map(Child::id).into_iter().collect();
        victims.extend(process::mentioning(&self.data_dir()));
        victims.iter().for_each(|&pid| process::signal(pid, Signal::KILL));
        if let Some(mut supervisor) = self.supervisor.take() {
            supervisor.wait()?;
        }
        if !process::wait_until(WAIT_TIMEOUT, || victims.iter().all(|&pid| !process::alive(pid))) {
            bail!("some processes survived kill -9");
        }
        Ok(())
    }

    /// Stops the cluster with SIGTERM. Fails if the shutdown is not clean or leaves processes behind.
    pub fn stop(&mut self) -> Result<()> {
        let Some(mut supervisor) = self.supervisor.take() else { return Ok(()) };
        process::signal(supervisor.id(), Signal::TERM);
        let mut ended = None;
        process::wait_until(WAIT_TIMEOUT, || {
            ended = supervisor.try_wait().ok().flatten();
            ended.is_some()
        });
        let Some(status) = ended else {
            self.supervisor = Some(supervisor);
            bail!("ballast up did not end within {} s of SIGTERM", WAIT_TIMEOUT.as_secs());
        };
        if !status.success() {
            bail!("ballast up ended with {status} after SIGTERM");
        }
        let log = fs::read_to_string(self.dir.path().join("up.log")).unwrap_or_default();
        if log.contains("did not stop in time") {
            bail!(
                "a process did not heed SIGTERM and was killed:\n{}",
                process::tail(&self.dir.path().join("up.log"), 5)
            );
        }
        let left = process::mentioning(&self.data_dir());
        if !left.is_empty() {
            bail!("ballast up ended and left processes behind: {left:?}");
        }
        Ok(())
    }

    /// Verifies all checksums of every pool. The cluster must be stopped.
    pub fn inspect_pools(&self) -> Result<()> {
        for pool in 0..self.options.pools {
            let devices = fs::read_dir(self.data_dir().join(format!("pools/pool-{pool}")))?;
            let mut command = Command::new(tools::ballast()?);
            command.args(["pool", "inspect", "--verify"]).args(devices.flatten().map(|device| device.path()));
            process::run(&mut command, WAIT_TIMEOUT).with_context(|| format!("pool-{pool} is damaged"))?;
        }
        Ok(())
    }

    fn logs(&self) -> String {
        let mut files = vec![self.dir.path().join("up.log")];
        if let Ok(entries) = fs::read_dir(self.data_dir().join("log")) {
            files.extend(entries.filter_map(|entry| Some(entry.ok()?.path())));
        }
        files.sort();
        files.iter().map(|file| process::tail(file, 25)).collect::<Vec<_>>().join("\n")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        leave_evidence(self.logs());
        if self.stop().is_err() || !process::mentioning(&self.data_dir()).is_empty() {
            let _best_effort = self.kill_everything();
        }
    }
}
