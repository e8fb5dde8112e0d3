//! Arguments of `ballast dashboard`.

use std::net::SocketAddr;

use clap::Args;

use super::common::DataDirArg;
use super::values;

#[derive(Debug, Args)]
pub(crate) struct DashboardArgs {
    #[command(flatten)]
    pub(crate) dir: DataDirArg,
    #[command(flatten)]
    pub(crate) address: ListenArg,
}

/// The dashboard's address.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct ListenArg {
    /// Listen address of the dashboard, which has no authentication; port 0 picks a free port
    #[arg(long, default_value = ballast_dashboard::DEFAULT_ADDRESS, value_name = "ADDRESS:PORT", value_parser = values::address)]
    pub(crate) listen: SocketAddr,
}
