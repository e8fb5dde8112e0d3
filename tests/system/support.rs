//! Commands and faults that several suites share. The volume under test is named `v`.

use std::fs;
use std::ops::Range;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::process::{self, Signal, WAIT_TIMEOUT};
use ballast_tests::tools;
use serde_json::Value;

pub(crate) fn no_qemu() -> Option<String> {
    tools::qemu_img().is_none().then(|| "no qemu-io that knows iSCSI (scripts/install-tools.sh)".to_owned())
}

/// Starts small pools with one thin volume that is larger than they are.
pub(crate) fn start(pools: u32, replicas: u32) -> Result<Cluster> {
    Cluster::start(Options { pools, replicas, pool_size: "384Mi", ..Options::with_volumes(&[("v", "512Mi")]) })
}

/// Runs `ballast` with the words of `line`.
pub(crate) fn ballast(cluster: &Cluster, line: &str) -> Result<String> {
    process::run(&mut cluster.ballast(&line.split(' ').collect::<Vec<_>>())?, WAIT_TIMEOUT)
}

/// Runs a qemu-io command, such as `read -P 1`, on each MiB of `range` of a URL or file.
pub(crate) fn io(image: &str, command: &str, range: Range<u64>) -> Result<()> {
    let mut qemu = tools::qemu("qemu-io").context("no qemu-io")?;
    qemu.args(["-f", "raw", "-d", "unmap"]);
    for mib in range {
        qemu.args(["-c", &format!("{command} -q {mib}M 1M")]);
    }
    let output = process::run_any(qemu.arg(image), WAIT_TIMEOUT)?;
    let said = [output.stdout, output.stderr].concat();
    ensure!(output.status.success(), "{command}: {:.300}", String::from_utf8_lossy(&said));
    Ok(())
}

/// Checks that the target answers a read of one MiB with UNRECOVERED READ ERROR. No other failure will do.
pub(crate) fn expect_unreadable(url: &str, mib: u64) -> Result<()> {
    refused(io(url, "read", mib..mib + 1).map(|()| String::new()), "(0x1100)")
}

/// Checks the pattern of each MiB.
pub(crate) fn expect_patterns(image: &str, patterns: &[u8]) -> Result<()> {
    (0..).zip(patterns).try_for_each(|(mib, pattern)| io(image, &format!("read -P {pattern}"), mib..mib + 1))
}

/// Waits until the JSON status satisfies `condition`, and returns that status.
pub(crate) fn wait_status(cluster: &Cluster, what: &str, condition: impl Fn(&Value) -> bool) -> Result<Value> {
    let mut status = Value::Null;
    let reached = process::wait_until(WAIT_TIMEOUT, || {
        status = serde_json::from_str(&ballast(cluster, "status -o json").unwrap_or_default()).unwrap_or_default();
        !status.is_null() && condition(&status)
    });
    ensure!(reached, "timed out waiting until {what}: {status}");
    Ok(status)
}

/// The status of the replica of `v` in `pool`; null if there is none.
pub(crate) fn replica<'a>(status: &'a Value, pool: &str) -> &'a Value {
    let mut replicas = status["volumes"][0]["replicas"].as_array().into_iter().flatten();
    replicas.find(|replica| replica["pool"] == pool).unwrap_or(&Value::Null)
}

/// A pool whose replica of `v` has `role`.
pub(crate) fn pool_with(cluster: &mut Cluster, role: &str) -> Result<String> {
    let status = cluster.wait_whole(WAIT_TIMEOUT)?;
    let replica = status.volumes[0].replicas.iter().find(|replica| replica.role == role);
    Ok(replica.with_context(|| format!("no {role}"))?.pool.clone())
}

/// Kills a pool and hides its disk, so that it cannot restart.
pub(crate) fn unplug(cluster: &Cluster, pool: &str) -> Result<()> {
    fs::rename(cluster.data_dir().join("pools").join(pool), cluster.scratch().join(pool))?;
    cluster.kill(pool).map(drop)
}

/// Undoes [`unplug`].
pub(crate) fn plug_in(cluster: &Cluster, pool: &str) -> Result<()> {
    Ok(fs::rename(cluster.scratch().join(pool), cluster.data_dir().join("pools").join(pool))?)
}

/// Checks that a command fails, and that its output contains `expected`.
pub(crate) fn refused(result: Result<String>, expected: &str) -> Result<()> {
    ensure!(result.as_ref().is_err_and(|error| error.to_string().contains(expected)), "no '{expected}' in {result:?}");
    Ok(())
}

/// A `ballast up` whose volumes need not be healthy. Stopped when dropped.
pub(crate) struct Degraded(Child);

impl Degraded {
    pub(crate) fn up(cluster: &Cluster) -> Result<Self> {
        let log = fs::File::options().append(true).open(cluster.scratch().join("up.log"))?;
        let up = Self(cluster.up_command()?.stdout(Stdio::null()).stderr(log).spawn()?);
        wait_status(cluster, "the pools run", |status| {
            status["pools"].as_array().is_some_and(|pools| pools.iter().all(|pool| pool["state"] == "Online"))
        })?;
        Ok(up)
    }

    /// Also waits until the target serves every volume, which may be later than the pools' start.
    pub(crate) fn serving(cluster: &Cluster) -> Result<Self> {
        let up = Self::up(cluster)?;
        wait_status(cluster, "the volumes are served", |status| {
            status["volumes"].as_array().is_some_and(|all| all.iter().all(|volume| volume["target_state"] == "online"))
        })?;
        Ok(up)
    }
}

impl Drop for Degraded {
    fn drop(&mut self) {
        process::signal(self.0.id(), Signal::TERM);
        _ = self.0.wait();
    }
}

/// Waits until `v` is healthy and all its replicas have applied the same entries.
pub(crate) fn wait_converged(cluster: &Cluster) -> Result<Value> {
    wait_status(cluster, "the replicas have converged", |status| {
        let volume = &status["volumes"][0];
        let mut replicas = volume["replicas"].as_array().into_iter().flatten();
        volume["state"] == "Healthy"
            && replicas.all(|replica| replica["applied_index"] == volume["replicas"][0]["applied_index"])
    })
}

/// Stops the cluster and exports a volume from one pool. Returns the image's path.
pub(crate) fn image_in(cluster: &mut Cluster, pool: &str, volume: &str) -> Result<String> {
    cluster.stop()?;
    let image = cluster.scratch().join(format!("{pool}-{volume}.img")).display().to_string();
    let mut export = Command::new(tools::ballast()?);
    export.args(["pool", "export", "--volume", volume, "--to", &image]);
    process::run(export.arg(cluster.data_dir().join(format!("pools/{pool}/disk-0.img"))), WAIT_TIMEOUT)?;
    Ok(image)
}
