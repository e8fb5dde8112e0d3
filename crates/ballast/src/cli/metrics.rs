//! The `--metrics` option.

use std::net::{Ipv4Addr, SocketAddr};

use clap::Args;

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct MetricsArg {
    /// Serve Prometheus metrics at /metrics on this address, for example 0.0.0.0:9500 [default: disabled]
    #[arg(long, env = "BALLAST_METRICS", value_name = "ADDRESS:PORT", value_parser = parse_metrics_address)]
    pub(crate) metrics: Option<SocketAddr>,
}

/// Also accepts an IPv4 address in brackets, so that `[$(POD_IP)]:9500` works in either address family.
pub(super) fn parse_metrics_address(text: &str) -> Result<SocketAddr, String> {
    let bracketed = || {
        let (host, port) = text.strip_prefix('[')?.split_once("]:")?;
        Some(SocketAddr::from((host.parse::<Ipv4Addr>().ok()?, port.parse::<u16>().ok()?)))
    };
    let address = bracketed().or_else(|| super::values::address(text).ok()).filter(|address| address.port() != 0);
    address.ok_or_else(|| String::from("expected an address and a port other than 0, for example 127.0.0.1:9500"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metrics_address_may_be_bracketed_in_either_family() {
        let parsed = |text| parse_metrics_address(text).ok().map(|address| address.to_string());
        assert_eq!(parsed("[10.0.0.1]:9500").as_deref(), Some("10.0.0.1:9500"));
        assert_eq!(parsed("[fd00::1]:9500").as_deref(), Some("[fd00::1]:9500"));
        assert_eq!(parsed("localhost:9500").as_deref(), Some("127.0.0.1:9500"));
        for bad in ["", "9500", "[]:9500", "[10.0.0.1]:", "[10.0.0.1]:65536", "127.0.0.1:0"] {
            assert_eq!(parsed(bad), None, "{bad}");
        }
    }
}
