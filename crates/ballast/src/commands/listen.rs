//! `[::]` means every address, including on a kernel without IPv6.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use ballast_rpc::Endpoint;

pub(super) fn address(wanted: SocketAddr) -> SocketAddr {
    if wanted.ip() == Ipv6Addr::UNSPECIFIED && UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_err() {
        return (Ipv4Addr::UNSPECIFIED, wanted.port()).into();
    }
    wanted
}

pub(super) fn endpoint(wanted: Endpoint) -> Endpoint {
    match &wanted {
        Endpoint::Tcp(text) => text.parse().map_or(wanted.clone(), |parsed| Endpoint::Tcp(address(parsed).to_string())),
        Endpoint::Unix(_) => wanted,
    }
}
