//! The checks of each node: whether its pods can mount volumes.

use ballast_api::Frontend;
use ballast_overview::kubernetes::{DRIVER, FetchError};
use serde_json::Value;

use super::{Check, Facts, Finding, Verdict, check, has_condition, items, name, string};
use crate::text::units::age;
use crate::version::major_minor;

const OLDEST_KERNEL: (u32, u32) = (4, 18);
/// The first with the option `fast_io_fail_tmo`. An older kernel may have a backport.
const OLDEST_NVME_KERNEL: (u32, u32) = (5, 11);
/// The node plugin repeats its warning about every five minutes while an initiator is missing.
const EVENT_LIFETIME_MS: u64 = 7 * 60 * 1000;

pub(super) fn checks(facts: &Facts) -> Vec<Check> {
    match &facts.nodes {
        Ok(nodes) => nodes.iter().map(|one| check(format!("node {}", name(one)), Ok(node(one, facts)))).collect(),
        Err(error) => vec![check("nodes", Err(error))],
    }
}

fn node(node: &Value, facts: &Facts) -> Finding {
    let info = &node["status"]["nodeInfo"];
    if !has_condition(node, "Ready") {
        return (Verdict::Failed, format!("not ready; see `kubectl describe node {}`", name(node)));
    }
    if info["operatingSystem"] != "linux" {
        return (Verdict::Warning, String::from("only Linux nodes can mount volumes"));
    }
    let release = string(&info["kernelVersion"]);
    let kernel = match major_minor(release) {
        Some(found) if found < OLDEST_KERNEL => (Verdict::Failed, format!("Linux {release} is older than 4.18")),
        Some(found) if found < OLDEST_NVME_KERNEL && facts.protocols.contains(&Frontend::Nvme) => {
            (Verdict::Warning, format!("Linux {release} is older than 5.11, and may not mount NVMe volumes"))
        }
        Some(_) => (Verdict::Ok, format!("Linux {release}")),
        None => (Verdict::Unknown, format!("cannot read the kernel version {release:?}")),
    };
    let plugin = plugin(name(node), facts).unwrap_or_else(|error| (Verdict::Unknown, error.to_string()));
    (kernel.0.max(plugin.0), format!("{}; {}", kernel.1, plugin.1))
}

fn plugin<'a>(node: &str, facts: &'a Facts) -> Result<Finding, &'a FetchError> {
    if facts.without_csi() {
        return Ok((Verdict::Warning, String::from("iscsid cannot be checked without the CSI node plugin")));
    }
    let Some(pod) = facts.plugins.as_deref()?.iter().find(|pod| pod["spec"]["nodeName"] == node) else {
        let detail = "no CSI node plugin, so its pods cannot mount volumes; see the chart value csiNode.tolerations";
        return Ok((Verdict::Warning, detail.to_owned()));
    };
    let see = |verb: &str| format!("see `kubectl -n {} {verb} {}`", facts.namespace, name(pod));
    if !has_condition(pod, "Ready") {
        // A container that has not started has no log.
        let see = see("describe pod");
        return Ok((Verdict::Failed, format!("the CSI node plugin is not ready; {see}")));
    }
    let csi_nodes = facts.csi_nodes.as_deref()?.iter().filter(|csi_node| name(csi_node) == node);
    if !csi_nodes.flat_map(|csi_node| items(&csi_node["spec"]["drivers"])).any(|driver| driver["name"] == DRIVER) {
        let see = see("logs --all-containers");
        let detail = format!("the kubelet has not registered the CSI node plugin; check csiNode.kubeletDir, and {see}");
        return Ok((Verdict::Failed, detail));
    }
    let now_ms = facts.overview.collected_ms;
    let mut faults = Vec::new();
    for (protocol, events) in [(Frontend::Iscsi, &facts.iscsi_events), (Frontend::Nvme, &facts.nvme_events)] {
        if facts.protocols.contains(&protocol)
            && let Some(newest) = events.as_deref()?.iter().find(|event| event.kind == "Node" && event.object == node)
            && newest.time_ms.is_none_or(|time| now_ms.saturating_sub(time) < EVENT_LIFETIME_MS)
        {
            faults.push(format!("{} (reported {} ago)", newest.message, age(newest.time_ms, now_ms)));
        }
    }
    if faults.is_empty() {
        return Ok((Verdict::Ok, String::from("the CSI node plugin is registered, and reports no initiator fault")));
    }
    Ok((Verdict::Failed, faults.join("; ")))
}
