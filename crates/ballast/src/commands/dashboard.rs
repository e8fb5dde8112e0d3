//! `ballast dashboard`, and the dashboard of `ballast up --dashboard`.

use std::net::SocketAddr;

use anyhow::anyhow;
use ballast_dashboard::Dashboard;
use ballast_local::datadir::DataDir;
use ballast_local::protocol::{Request, ask};

use super::{StopSignals, small_runtime};
use crate::cli::dashboard::DashboardArgs;
use crate::output::progress;

pub(super) fn run(args: DashboardArgs) -> anyhow::Result<()> {
    small_runtime(async {
        let dir = DataDir::new(&args.dir.data_dir)?;
        // A wrong directory is an error now, not a banner later.
        ask(&dir, &Request::Status).await?;
        let mut signals = StopSignals::new()?;
        let dashboard =
            Dashboard::bind(args.address.listen).map_err(|error| anyhow!("{error}; choose another with --listen"))?;
        progress(&format!("Dashboard: {}", dashboard.url()));
        tokio::select! {
            served = dashboard.serve_local(dir) => Ok(served?),
            _ = signals.next() => Ok(()),
        }
    })
}

/// Serves the dashboard until the process exits.
///
/// It has a thread of its own and only logs its errors, so that it can neither delay nor stop the supervisor.
pub(super) fn start_beside_up(address: SocketAddr, dir: &DataDir) {
    let start = || -> anyhow::Result<String> {
        let (dashboard, dir) = (Dashboard::bind(address)?, dir.clone());
        let url = dashboard.url();
        std::thread::Builder::new().name("dashboard".to_owned()).spawn(move || {
            if let Err(error) = small_runtime(async { Ok(dashboard.serve_local(dir).await?) }) {
                tracing::warn!("the dashboard stopped: {error}");
            }
        })?;
        Ok(url)
    };
    match start() {
        Ok(url) => progress(&format!("Dashboard: {url}")),
        Err(error) => tracing::warn!("{error}; storage runs without it, see `ballast dashboard --listen`"),
    }
}
