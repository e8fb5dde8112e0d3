//! Standbys as text and JSON.

use ballast_api::k8s::standby::{Phase, VolumeStandby};
use jiff::Timestamp;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use crate::text::Table;
use crate::text::units::{duration, or_dash};

pub(super) fn title(standby: &VolumeStandby) -> String {
    format!("{}/{}", standby.namespace().unwrap_or_default(), standby.name_any())
}

/// By this computer's clock, because the lag in the status stops growing when the operator is down.
pub(super) fn lag_seconds(standby: &VolumeStandby) -> Option<u64> {
    if matches!(standby.phase(), Phase::Promoted | Phase::Failed) {
        return None;
    }
    let instant: Timestamp = standby.status.as_ref()?.instant.as_ref()?.parse().ok()?;
    Some(u64::try_from(Timestamp::now().as_second() - instant.as_second()).unwrap_or_default())
}

pub(super) fn table(standbys: &[VolumeStandby]) -> String {
    if standbys.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&["NAMESPACE", "NAME", "PVCS", "STATE", "INSTANT", "LAG"], &[2, 5]);
    for standby in standbys {
        let status = standby.status.clone().unwrap_or_default();
        table.row([
            standby.namespace().unwrap_or_default(),
            standby.name_any(),
            standby.spec.claims.len().to_string(),
            match status.phase {
                Phase::Pending => format!("Pending {}%", status.percent),
                Phase::Following if status.is_final => String::from("Following, final"),
                phase => format!("{phase:?}"),
            },
            or_dash(status.instant),
            or_dash(lag_seconds(standby).map(duration)),
        ]);
        table.note(&status.message);
    }
    table.to_string()
}

pub(super) fn list(standbys: &[VolumeStandby]) -> Value {
    let items = standbys.iter().map(|standby| {
        let status = standby.status.clone().unwrap_or_default();
        json!({
            "namespace": standby.namespace(),
            "name": standby.name_any(),
            "pvcs": Vec::from_iter(standby.spec.claims.iter().map(|claim| &claim.name)),
            "state": status.phase,
            "instant": status.instant,
            "lag_seconds": lag_seconds(standby),
            "final": status.is_final,
            "earliest": status.earliest_time,
            "reason": (!status.reason.is_empty()).then_some(&status.reason),
            "message": (!status.message.is_empty()).then_some(&status.message),
        })
    });
    json!({"items": Vec::from_iter(items), "gaps": []})
}
