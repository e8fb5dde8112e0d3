//! The summary that `ballast up` prints when it is ready: addresses and suggested commands.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::Path;

use ballast_api::Frontend;
use ballast_local::report::StatusReport;
use ballast_local::size::ByteSize;

use crate::output::nvme;

pub(super) fn address_block(
    report: &StatusReport,
    nvme_portals: &[SocketAddr],
    data_dir: &Path,
    default_dir: bool,
) -> String {
    // Use the name as invoked, because the program may not be on the PATH.
    let program = std::env::args().next().unwrap_or_else(|| "ballast".to_owned());
    let portal = &report.portal;
    let mut text = String::new();
    let mut line = |line: String| {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{line}");
    };
    line(String::new());
    let (pools, volumes) = (counted(report.pools.len(), "pool"), counted(report.volumes.len(), "volume"));
    line(format!("Ballast is up: {pools}, {volumes}."));
    line(format!("  target   {portal}"));
    for portal in nvme_portals {
        line(format!("  nvme     {portal}"));
    }
    line(format!("  data     {}", data_dir.display()));
    for volume in &report.volumes {
        let size = ByteSize(volume.size_bytes);
        line(format!(
            "  volume   {}  {size}  {}  {}",
            volume.name,
            counted(volume.replicas.len(), "replica"),
            volume.iqn
        ));
    }
    line(String::new());
    line("Next, in another terminal:".to_owned());
    line(format!("  iscsi-ls --show-luns iscsi://{portal}"));
    let example = report.volumes.iter().find(|volume| Frontend::of_name(&volume.iqn) == Frontend::Iscsi);
    if let Some(volume) = example {
        line(format!("  qemu-img info iscsi://{portal}/{}/0", volume.iqn));
    }
    line(format!("  iscsiadm --mode discovery --type sendtargets --portal {portal}      # iscsiadm needs root"));
    if let Some(volume) = example {
        line(format!("  iscsiadm --mode node --targetname {} --portal {portal} --login", volume.iqn));
    }
    let option = if default_dir { String::new() } else { format!(" --data-dir {}", data_dir.display()) };
    line(format!("  {program} status{option}"));
    line(format!("  {program} volume create NAME SIZE{option}"));
    if let Some(hint) = nvme::hint(&report.volumes, nvme_portals) {
        line(format!("\n{hint}"));
    }
    line(String::new());
    line("Ctrl-C stops Ballast; the data is kept.".to_owned());
    text
}

/// `1 pool`, `2 pools`
fn counted(count: usize, what: &str) -> String {
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}
