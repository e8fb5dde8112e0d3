//! A typed wrapper for the benchmark tool `tools/iobench.c`.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::Deserialize;

use crate::process::{self, WAIT_TIMEOUT};
use crate::tools;

/// The results of one run, limited to the fields that tests use.
#[derive(Debug, Deserialize)]
pub struct Measured {
    /// Commands per second.
    pub iops: f64,
    /// The median latency in microseconds.
    pub p50_us: f64,
    /// The maximum latency in microseconds.
    pub max_us: f64,
    /// Completed commands.
    pub ops: u64,
    /// Bytes read or written.
    pub bytes: u64,
}

fn run(url: &str, arguments: &[&str], limit: Duration) -> Result<Measured> {
    let mut command = Command::new(tools::own("iobench")?);
    let text = process::run(command.args(["--url", url]).args(arguments), limit)?;
    serde_json::from_str(&text).with_context(|| format!("iobench printed: {text}"))
}

/// Writes the first `span` bytes of a LUN once.
pub fn prefill(url: &str, span: u64) -> Result<Measured> {
    run(url, &["--prefill", "--span", &span.to_string()], 4 * WAIT_TIMEOUT)
}

/// Random I/O of 4 KiB within the first `span` bytes. `kind` is `randread` or `randwrite`.
pub fn random_io(url: &str, kind: &str, span: u64, depth: u32, seconds: u32) -> Result<Measured> {
    let (span, depth, seconds) = (span.to_string(), depth.to_string(), seconds.to_string());
    run(url, &["--rw", kind, "--span", &span, "--depth", &depth, "--seconds", &seconds], 4 * WAIT_TIMEOUT)
}

/// Exactly `ops` random writes of 4 KiB within the first `span` bytes.
pub fn random_writes(url: &str, span: u64, depth: u32, ops: u64) -> Result<Measured> {
    let (span, depth, ops) = (span.to_string(), depth.to_string(), ops.to_string());
    run(url, &["--rw", "randwrite", "--span", &span, "--depth", &depth, "--ops", &ops], 4 * WAIT_TIMEOUT)
}
