//! A real Prometheus server of the test's own.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ballast_tests::cluster::own_portal;
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::leave_evidence;
use serde_json::{Value, json};

/// The body of a successful GET.
pub(crate) fn get(address: SocketAddr, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(5))?;
    stream.set_read_timeout(Some(Duration::from_secs(20)))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("no HTTP response")?;
    ensure!(head.split(' ').nth(1) == Some("200"), "{response}");
    Ok(body.to_owned())
}

/// Killed when dropped.
pub(crate) struct Prometheus {
    child: Child,
    address: SocketAddr,
    log: PathBuf,
}

impl Prometheus {
    /// Scrapes each `(job, address)` once a second.
    pub(crate) fn start(directory: &Path, jobs: &[(&str, SocketAddr)]) -> Result<Self> {
        let job = |(name, address): &(&str, SocketAddr)| json!({"job_name": name, "static_configs": [{"targets": [address]}]});
        let config =
            json!({"global": {"scrape_interval": "1s"}, "scrape_configs": jobs.iter().map(job).collect::<Vec<_>>()});
        fs::write(directory.join("prometheus.yaml"), config.to_string())?;
        let (address, log) = (own_portal(), directory.join("prometheus.log"));
        let mut command = process::bound("prometheus");
        command.current_dir(directory).arg(format!("--web.listen-address={address}"));
        command.args(["--config.file=prometheus.yaml", "--storage.tsdb.path=tsdb"]);
        Ok(Self { child: command.stderr(File::create(&log)?).spawn()?, address, log })
    }

    fn values(&self, query: &str) -> Result<Vec<f64>> {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let response: Value = serde_json::from_str(&get(self.address, &format!("/api/v1/query?query={encoded}"))?)?;
        let series = response["data"]["result"].as_array().context("no result")?;
        series.iter().map(|series| Ok(series["value"][1].as_str().context("no value")?.parse()?)).collect()
    }

    /// Waits until `query` returns one series, with this value.
    pub(crate) fn expect(&self, query: &str, value: u32) -> Result<()> {
        let mut seen = Ok(Vec::new());
        let reached = process::wait_until(WAIT_TIMEOUT, || {
            seen = self.values(query);
            seen.as_ref().is_ok_and(|values| *values == [f64::from(value)])
        });
        ensure!(reached, "{query} returned {seen:?}, not {value}");
        Ok(())
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
        leave_evidence(process::tail(&self.log, 10));
    }
}
