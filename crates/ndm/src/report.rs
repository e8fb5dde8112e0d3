//! `ballast ndm --once`: reports the node's devices without contacting a cluster.

use serde::Serialize;

use ballast_api::k8s::device::BlockDeviceSpec;

use crate::config::Config;
use crate::device::path;
use crate::error::NdmError;
use crate::options::Options;
use crate::plan::{Gone, Node, Objects, desired};
use crate::scanner::Scanner;
use crate::smart::Smart;

/// The devices of this node.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The node name.
    pub node: String,
    /// The devices that would have objects.
    pub devices: Vec<ReportDevice>,
    /// The excluded devices.
    pub left_out: Vec<LeftOut>,
}

/// A device that would have an object.
#[derive(Clone, Debug, Serialize)]
pub struct ReportDevice {
    /// The name that a new object would get. An existing object may have a different one.
    pub name: String,
    /// Whether the device is available for a new pool.
    pub offered: bool,
    /// The status message, such as the reason why the device is not offered.
    pub message: Option<String>,
    /// The pool ID in the device's label.
    pub pool: Option<String>,
    /// The object's spec.
    pub spec: BlockDeviceSpec,
}

/// An excluded device, which would have no object.
#[derive(Clone, Debug, Serialize)]
pub struct LeftOut {
    /// The device path.
    pub path: String,
    /// The reason for the exclusion.
    pub why: String,
}

/// Scans once. Modifies nothing, and creates no sparse files.
pub async fn once(options: &Options) -> Result<Report, NdmError> {
    let config = Config::load(options.config.as_deref())?;
    let node = options.node_name();
    let smart = (options.smart && config.smart).then(|| Smart::new("smartctl"));
    let dir = options.sparse_dir.clone().filter(|dir| dir.is_dir());
    let mut scanner = Scanner::new(node.clone(), options.roots(), config, dir, smart);
    let (scan, selection) = scanner.scan().await?;
    let this_node = Node { name: node.clone(), hostname: node.clone() };
    let (wanted, _) = desired(&this_node, &scan, &Objects::default(), &Gone::new());
    let devices = wanted.into_iter().map(|wanted| ReportDevice {
        name: wanted.name,
        offered: wanted.pool_id.is_none() && wanted.in_use.is_none(),
        message: wanted.message,
        pool: wanted.pool_id,
        spec: wanted.spec,
    });
    let waiting = selection.unsettled.iter().map(|name| (name, "udev has not processed it yet"));
    let left_out = selection.left_out.iter().map(|(name, why)| (name, why.as_str()));
    let left_out = left_out.chain(waiting).map(|(name, why)| LeftOut { path: path(name), why: why.to_owned() });
    Ok(Report { node, devices: devices.collect(), left_out: left_out.collect() })
}
