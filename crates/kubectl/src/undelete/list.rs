//! The list of kept volumes.

use ballast_api::k8s::quantity;
use ballast_api::k8s::undelete::UNDELETING;
use ballast_input::time;
use kube::ResourceExt as _;
use serde_json::json;

use super::volume::KeptVolume;
use crate::args::Format;
use crate::error::Error;
use crate::output::Output;
use crate::scope::Scope;
use crate::text::units::size;
use crate::text::{Table, json, wrap};

pub(super) fn show(all: &[KeptVolume], scope: &Scope, format: Format) -> Result<Output, Error> {
    let mut table = Table::new(&["PVC", "SIZE", "DELETED", "EXPIRES"], &[1]);
    let mut items = Vec::new();
    for KeptVolume { object, kept } in all {
        let (namespace, claim, volume) = (kept.claim.namespace(), kept.claim.name_any(), object.name_any());
        let (deleted, expires) = (time::format(kept.deleted_s), time::format(kept.expires_s()));
        let bytes = quantity::parse_bytes(&object.spec.capacity).ok();
        let undeleting = object.annotations().get(UNDELETING);
        items.push(json!({
            "namespace": namespace, "pvc": claim, "volume": volume, "size_bytes": bytes,
            "deleted": deleted, "expires": expires, "undeleting": undeleting,
        }));
        table.row([scope.qualify(namespace.as_ref(), &claim), size(bytes), deleted, expires]);
        let unfinished = undeleting.map(|claim| format!("; kept until its undelete as {claim} is finished"));
        table.note(&format!("volume {volume}{}", unfinished.unwrap_or_default()));
    }
    Ok(match format {
        Format::Json => Output { text: json(&json!({"items": items, "gaps": []}))?, ..Output::default() },
        Format::Table if all.is_empty() => {
            Output { remarks: wrap(0, &scope.nothing("kept volumes")), ..Output::default() }
        }
        Format::Table => Output { text: table.to_string(), ..Output::default() },
    })
}
