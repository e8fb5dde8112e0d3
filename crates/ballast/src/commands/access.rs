//! Tells the user how hosts reach a volume that a command has created or changed.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use ballast_api::Frontend;
use ballast_local::datadir::DataDir;
use ballast_local::names::VolumeName;
use ballast_local::protocol::{ProtocolError, detailed_status};
use serde_json::{Value, json};

use crate::output::{Format, nvme};

/// Two targets need a few seconds to decide which of them serves a volume.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Access {
    name: VolumeName,
    pub(super) protocol: Frontend,
    has_portal: bool,
    hint: Option<String>,
}

impl Access {
    /// Waits for a pending takeover, so that a host can connect as soon as the command returns.
    pub(super) async fn of(dir: &DataDir, name: &VolumeName) -> anyhow::Result<Self> {
        let failed = |error: ProtocolError| {
            anyhow!("the command succeeded, but the status of volume {name} is unknown: {error}")
        };
        let deadline = Instant::now() + TAKEOVER_TIMEOUT;
        let status = loop {
            let mut status = detailed_status(dir).await.map_err(failed)?;
            status.report.volumes.retain(|volume| volume.name == name.as_str());
            let is_vacant = status.report.volumes.iter().any(|volume| volume.target_state == "standby");
            if !is_vacant || Instant::now() >= deadline {
                break status;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        let protocol = status.report.volumes.first().map(|volume| Frontend::of_name(&volume.iqn)).unwrap_or_default();
        Ok(Self {
            name: name.clone(),
            protocol,
            has_portal: protocol == Frontend::Iscsi || !status.nvme_portals.is_empty(),
            hint: nvme::hint(&status.report.volumes, &status.nvme_portals),
        })
    }

    /// Prints `event` with the volume's IQN or NQN, and the commands for NVMe/TCP.
    pub(super) fn announce(&self, output: Format, event: &str) {
        output.message(&format!("{event}: {}", self.protocol.qualify(self.name.as_str())));
        if let Some(hint) = &self.hint {
            output.message(hint);
        }
    }

    /// The result of a command that creates a volume.
    pub(super) fn to_json(&self, targets_updated: bool) -> Value {
        let (name, served) = (self.name.as_str(), targets_updated && self.has_portal);
        json!({"name": name, "iqn": self.protocol.qualify(name), "protocol": self.protocol, "served": served})
    }
}
