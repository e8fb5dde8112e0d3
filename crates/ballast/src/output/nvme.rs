//! The commands that attach a volume over NVMe/TCP.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use ballast_api::Frontend;
use ballast_local::report::VolumeReport;

/// By default Linux waits 10 s before it reconnects, and fails all I/O after 10 minutes.
const OPTIONS: &str = "--reconnect-delay=1 --ctrl-loss-tmo=-1";

/// The address at which this machine reaches a listener.
pub(crate) fn reachable(mut portal: SocketAddr) -> SocketAddr {
    if portal.ip().is_unspecified() {
        portal.set_ip(if portal.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }
    portal
}

/// How to attach the first of `volumes` that uses NVMe/TCP, without a final line break.
pub(crate) fn hint(volumes: &[VolumeReport], portals: &[SocketAddr]) -> Option<String> {
    let volume = volumes.iter().find(|volume| Frontend::of_name(&volume.iqn) == Frontend::Nvme)?;
    if portals.is_empty() {
        return Some(format!("volume {} is offline until `ballast up` runs with --nvme-portal", volume.name));
    }
    let connect = |portal: SocketAddr| {
        format!("  nvme connect -t tcp -a {} -s {} -n {} {OPTIONS}", portal.ip(), portal.port(), volume.iqn)
    };
    let commands: Vec<String> = portals.iter().copied().map(reachable).map(connect).collect();
    Some(format!("to attach volume {}, run as root:\n  modprobe nvme-tcp\n{}", volume.name, commands.join("\n")))
}
