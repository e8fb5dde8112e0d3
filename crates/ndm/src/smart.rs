//! Disk health checks with `smartctl`. They run only if they are enabled and it is installed.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use ballast_api::k8s::device::DeviceHealth;
use serde::Deserialize;
use tokio::process::Command;

/// Longer than a disk takes to spin up.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Health changes slowly, and a query may wake a disk.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Deserialize)]
struct Report {
    #[serde(default)]
    smart_status: Option<Status>,
    #[serde(default)]
    smartctl: Smartctl,
}

#[derive(Deserialize)]
struct Status {
    passed: bool,
}

#[derive(Default, Deserialize)]
struct Smartctl {
    #[serde(default)]
    exit_status: i32,
}

/// Reads the output of `smartctl --json -H -i`. The exit status is a bit mask: bit 3 means that the
/// disk is failing, and bit 4 that an attribute has reached its threshold (smartctl(8), "EXIT STATUS").
fn health(json: &[u8]) -> DeviceHealth {
    let Ok(report) = serde_json::from_slice::<Report>(json) else { return DeviceHealth::NoKnownFault };
    if report.smart_status.is_some_and(|status| !status.passed) || report.smartctl.exit_status & 8 != 0 {
        DeviceHealth::Failing
    } else if report.smartctl.exit_status & 16 != 0 {
        DeviceHealth::ThresholdReached
    } else {
        DeviceHealth::NoKnownFault
    }
}

/// The text for a device's status. An older operator looks for "it is failing" in it.
fn describe(health: DeviceHealth) -> Option<String> {
    let text = match health {
        DeviceHealth::Failing => "the disk reports that it is failing; replace it",
        DeviceHealth::ThresholdReached => "an attribute has reached its threshold; monitor this disk",
        DeviceHealth::NotResponding => &format!("the disk did not respond within {} s", TIMEOUT.as_secs()),
        _ => return None,
    };
    Some(format!("SMART: {text}"))
}

/// Describes the fault in the output of `smartctl --json -H -i`, if there is one.
pub fn verdict(json: &[u8]) -> Option<String> {
    describe(health(json))
}

/// Checks the health of each disk at most once an hour.
#[derive(Debug)]
pub struct Smart {
    program: String,
    known: HashMap<String, (Instant, DeviceHealth)>,
}

impl Smart {
    /// `program` is the command to run, usually `smartctl`.
    pub fn new(program: impl Into<String>) -> Self {
        Self { program: program.into(), known: HashMap::new() }
    }

    /// Checks the given `(name, path)` pairs and returns fault descriptions by name.
    pub async fn check(&mut self, disks: &[(String, PathBuf)]) -> BTreeMap<String, String> {
        self.known.retain(|known, _| disks.iter().any(|(name, _)| name == known));
        let due = |disk: &&(String, PathBuf)| {
            self.known.get(&disk.0).is_none_or(|(checked_at, _)| checked_at.elapsed() >= CHECK_INTERVAL)
        };
        let due: Vec<&(String, PathBuf)> = disks.iter().filter(due).collect();
        let verdicts = futures_util::future::join_all(due.iter().map(|(_, path)| self.query(path))).await;
        let now = Instant::now();
        self.known.extend(due.into_iter().zip(verdicts).map(|((name, _), verdict)| (name.clone(), (now, verdict))));
        let faults = self.known.iter().filter_map(|(path, (_, verdict))| Some((path.clone(), describe(*verdict)?)));
        faults.collect()
    }

    /// The results of the last [`Self::check`], by name.
    pub(crate) fn results(&self) -> BTreeMap<String, DeviceHealth> {
        self.known.iter().map(|(name, (_, health))| (name.clone(), *health)).collect()
    }

    async fn query(&self, path: &Path) -> DeviceHealth {
        let mut command = Command::new(&self.program);
        command.args(["--json", "-H", "-i"]).arg(path).stdin(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
        match tokio::time::timeout(TIMEOUT, command.output()).await {
            Ok(Ok(output)) => health(&output.stdout),
            Ok(Err(error)) => {
                tracing::warn!(path = %path.display(), %error, "cannot run smartctl, so disk health is not checked");
                DeviceHealth::NoKnownFault
            }
            Err(_) => DeviceHealth::NotResponding,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn smartctl_output_is_classified() {
        let ok = r#"{"smartctl":{"exit_status":0},"smart_status":{"passed":true},"model_name":"X"}"#;
        assert_eq!(verdict(ok.as_bytes()), None);
        let failing = r#"{"smartctl":{"exit_status":8},"smart_status":{"passed":false}}"#;
        assert!(verdict(failing.as_bytes()).is_some_and(|text| text.contains("failing")));
        assert!(verdict(br#"{"smartctl":{"exit_status":16}}"#).is_some_and(|text| text.contains("threshold")));
        assert_eq!(health(failing.as_bytes()), DeviceHealth::Failing);
        assert_eq!(health(br#"{"smartctl":{"exit_status":16}}"#), DeviceHealth::ThresholdReached);
        // A disk without SMART, and no JSON at all.
        assert_eq!(verdict(br#"{"smartctl":{"exit_status":4}}"#), None);
        assert_eq!(verdict(b"smartctl: not found"), None);
    }

    #[tokio::test]
    async fn missing_smartctl_reports_no_faults() {
        let mut smart = Smart::new("/nonexistent/smartctl");
        assert!(smart.check(&[("/dev/sdx".to_owned(), "/dev/sdx".into())]).await.is_empty());
        assert_eq!(smart.known.len(), 1);
        assert!(smart.check(&[]).await.is_empty());
        assert!(smart.known.is_empty(), "a disk that is gone is forgotten");
    }
}
