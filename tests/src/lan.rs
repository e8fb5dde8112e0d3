//! Three standalone pools and a target on a bridge, each in a network namespace of its own.
//!
//! Hosts 0 to 2 are the pools, and [`TARGET`] is the target. They serve one volume, `v`.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Options, iqn};
use crate::process::{self, WAIT_TIMEOUT};
use crate::runner::leave_evidence;
use crate::{scratch, tools};

/// The number of the target's host.
pub const TARGET: usize = 3;
const HOSTS: usize = 4;
const METRICS_TIMEOUT: Duration = Duration::from_secs(2);

/// A partial network fault. Packets are dropped silently.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// From the first host to the second.
    OneWay(usize, usize),
    /// Between this pool and the other two.
    Isolated(usize),
    /// Full-size packets to and from this host.
    SmallMtu(usize),
}

/// The running hosts. Everything is removed when it is dropped.
pub struct Lan {
    processes: [Option<Child>; HOSTS],
    cluster: Cluster,
    /// The namespace that the thread came from.
    outside: File,
}

fn address(host: usize) -> String {
    format!("10.9.0.1{host}")
}

fn namespace(host: usize) -> String {
    format!("{}-{host}", scratch::network_name())
}

fn ip(line: &str) -> Result<()> {
    process::run(Command::new("ip").args(line.split(' ')), WAIT_TIMEOUT).map(drop)
}

fn enter(namespace: &File) -> Result<()> {
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
}

impl Lan {
    /// The reason to skip, if this host lacks a prerequisite.
    pub fn unavailable() -> Option<String> {
        tools::not_root().or_else(|| tools::missing(&["ip", "gcc"]))
    }

    /// Creates the volume and serves it. Until the result is dropped, the calling
    /// thread and the programs that it starts are on the bridge.
    pub fn start() -> Result<Self> {
        let cluster = Cluster::start(Options { pool_size: "2Gi", ..Options::with_volumes(&[("v", "256Mi")]) })?;
        let mut lan = Self { processes: Default::default(), cluster, outside: File::open("/proc/thread-self/ns/net")? };
        lan.write_tables()?;
        lan.cluster.stop()?;
        ip(&format!("netns add {}", namespace(HOSTS)))?;
        enter(&File::open(Path::new("/run/netns").join(namespace(HOSTS)))?)?;
        ["link add lan type bridge", "link set lan mtu 1450 up", "address add 10.9.0.1/24 dev lan"]
            .into_iter()
            .try_for_each(ip)?;
        for host in 0..HOSTS {
            let name = namespace(host);
            ip(&format!("netns add {name}"))?;
            ip(&format!("link add port{host} type veth peer name eth0 netns {name}"))?;
            ip(&format!("link set port{host} master lan up"))?;
            ip(&format!("-n {name} address add {}/24 dev eth0", address(host)))?;
            ip(&format!("-n {name} link set eth0 up"))?;
            lan.serve(host)?;
        }
        lan.wait_healthy()?;
        Ok(lan)
    }

    fn write_tables(&self) -> Result<()> {
        let status: Value =
            serde_json::from_str(&process::run(&mut self.cluster.ballast(&["status", "-o", "json"])?, WAIT_TIMEOUT)?)?;
        let peer =
            |host: usize| json!({ "pool": status["pools"][host]["id"], "endpoint": format!("{}:7000", address(host)) });
        let (peers, id) = ([0, 1, 2].map(peer), &status["volumes"][0]["id"]);
        let volume = json!({ "volume": id, "name": "v", "iqn": iqn("v"), "blocks": 65_536, "readOnly": false, "replicas": peers });
        fs::write(self.file("peers.json"), json!({ "peers": peers }).to_string())?;
        Ok(fs::write(self.file("volumes.json"), json!({ "volumes": [volume] }).to_string())?)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.cluster.scratch().join(name)
    }

    /// A directory for the caller's files.
    pub fn scratch(&self) -> &Path {
        self.cluster.scratch()
    }

    /// The volume's iSCSI URL.
    pub fn url(&self) -> String {
        format!("iscsi://{}:3260/{}/0", address(TARGET), iqn("v"))
    }

    fn serve(&mut self, host: usize) -> Result<()> {
        let (mut command, at) = (process::bound("ip"), address(host));
        command.args(["netns", "exec", &namespace(host)]).arg(tools::ballast()?);
        if host == TARGET {
            command.args(["target", "serve", "--portal", &format!("{at}:3260"), "--control", &format!("{at}:7000")]);
            command.arg("--volumes").arg(self.file("volumes.json"));
        } else {
            command.args(["pool", "serve", "--name", &format!("pool-{host}"), "--cache", "16Mi"]);
            command.args(["--listen", &format!("{at}:7000"), "--metrics", &format!("{at}:9500")]);
            command.arg("--device").arg(self.cluster.data_dir().join(format!("pools/pool-{host}")));
            command.arg("--peers").arg(self.file("peers.json"));
            command
                .env("LD_PRELOAD", tools::library_for_ballast("slowflush")?)
                .env("SLOW_FLUSH", self.file(&format!("slow-{host}")));
        }
        let log = File::options().create(true).append(true).open(self.file(&format!("host-{host}.log")))?;
        self.processes[host] = Some(command.stdout(log.try_clone()?).stderr(log).spawn()?);
        if host == TARGET {
            ensure!(
                process::wait_until(WAIT_TIMEOUT, || TcpStream::connect((at.as_str(), 3260)).is_ok()),
                "the target does not listen"
            );
        }
        Ok(())
    }

    /// Makes each flush of a pool take `delay` longer.
    pub fn slow_down(&self, pool: usize, delay: Duration) -> Result<()> {
        Ok(File::create(self.file(&format!("slow-{pool}")))?.set_len(delay.as_micros().try_into()?)?)
    }

    /// Starts a fault, which lasts until [`Lan::heal`].
    pub fn inject(&self, fault: Fault) -> Result<()> {
        match fault {
            Fault::OneWay(from, to) => ip(&format!(
                "-n {} neighbour replace {} dev eth0 lladdr 02:00:00:00:00:01",
                namespace(from),
                address(to)
            )),
            Fault::Isolated(pool) => (0..TARGET).filter(|other| *other != pool).try_for_each(|other| {
                self.inject(Fault::OneWay(pool, other)).and(self.inject(Fault::OneWay(other, pool)))
            }),
            Fault::SmallMtu(host) => {
                // Offloaded segments would pass any MTU.
                (0..HOSTS).try_for_each(|host| ip(&format!("-n {} link set eth0 gso_max_segs 1", namespace(host))))?;
                ip(&format!("link set port{host} mtu 1400"))
            }
        }
    }

    /// Ends all faults.
    pub fn heal(&self) -> Result<()> {
        (0..HOSTS).try_for_each(|host| {
            ip(&format!("link set port{host} mtu 1500"))?;
            ip(&format!("-n {} link set eth0 gso_max_segs 65535", namespace(host)))?;
            ip(&format!("-n {} neighbour flush dev eth0 nud permanent", namespace(host)))?;
            self.slow_down(host, Duration::ZERO)
        })
    }

    /// The first value of a series; `None` if the pool lacks it or does not respond.
    pub fn metric(&self, pool: usize, name: &str) -> Option<f64> {
        let at: SocketAddr = format!("{}:9500", address(pool)).parse().ok()?;
        let (mut stream, mut text) = (TcpStream::connect_timeout(&at, METRICS_TIMEOUT).ok()?, String::new());
        stream.set_read_timeout(Some(METRICS_TIMEOUT)).ok()?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").ok()?;
        stream.read_to_string(&mut text).ok()?;
        text.lines().find(|line| line.split('{').next() == Some(name))?.rsplit(' ').next()?.parse().ok()
    }

    /// Waits until `condition` holds.
    pub fn wait_until(&self, what: &str, condition: impl FnMut() -> bool) -> Result<()> {
        ensure!(process::wait_until(WAIT_TIMEOUT, condition), "timed out waiting until {what}");
        Ok(())
    }

    /// Waits until a leader reports three current voters, and returns it.
    pub fn wait_healthy(&self) -> Result<usize> {
        let mut leader = None;
        self.wait_until("all replicas are current", || {
            leader = (0..TARGET).find(|pool| self.metric(*pool, "ballast_volume_current_voters") == Some(3.0));
            leader.is_some()
        })?;
        leader.context("no leader")
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        for child in self.processes.iter_mut().flatten() {
            _ = child.kill();
            _ = child.wait();
        }
        for host in 0..HOSTS {
            leave_evidence(process::tail(&self.file(&format!("host-{host}.log")), 25));
        }
        _ = enter(&self.outside);
        (0..=HOSTS).for_each(|host| _ = ip(&format!("netns delete {}", namespace(host))));
    }
}
