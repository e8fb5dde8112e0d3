//! IP subnets, and this host's address in one.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::str::FromStr;

/// An IPv4 or IPv6 subnet with at least two addresses, in CIDR notation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subnet {
    network: IpAddr,
    prefix: u32,
}

/// The text is not a subnet.
#[derive(Debug, thiserror::Error)]
#[error("`{0}` is not a subnet: write an address and a prefix length, such as 192.168.10.0/24 or fd00:10::/64")]
pub struct SubnetError(String);

/// Replaces the bits after the prefix with `host`. `None` unless there are bits on both sides.
fn with_host(address: IpAddr, prefix: u32, host: u8) -> Option<IpAddr> {
    match (address, prefix) {
        (IpAddr::V4(address), 1..32) => {
            Some(Ipv4Addr::from_bits((address.to_bits() & !(u32::MAX >> prefix)) | u32::from(host)).into())
        }
        (IpAddr::V6(address), 1..128) => {
            Some(Ipv6Addr::from_bits((address.to_bits() & !(u128::MAX >> prefix)) | u128::from(host)).into())
        }
        _ => None,
    }
}

impl Subnet {
    /// Whether the address has this subnet's family and prefix.
    pub fn contains(self, address: IpAddr) -> bool {
        with_host(address, self.prefix, 0) == Some(self.network)
    }

    /// `port` at the source address of this host's route to the subnet, if that address is in the subnet.
    pub fn local_address(self, port: u16) -> Option<SocketAddr> {
        let any: IpAddr =
            if self.network.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        // This only looks up the route. It sends nothing, and does not block.
        socket.connect((with_host(self.network, self.prefix, 1)?, port)).ok()?;
        let source = socket.local_addr().ok()?.ip();
        self.contains(source).then_some(SocketAddr::new(source, port))
    }
}

impl FromStr for Subnet {
    type Err = SubnetError;

    /// Ignores host bits, so that the output of `ip address` is accepted.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let subnet = text.trim().split_once('/').and_then(|(address, prefix)| {
            let prefix = prefix.parse().ok()?;
            Some(Self { network: with_host(address.parse().ok()?, prefix, 0)?, prefix })
        });
        subnet.ok_or_else(|| SubnetError(text.to_owned()))
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.network, self.prefix)
    }
}

#[cfg(test)]
mod tests {
    use ballast_test_support::Rng;

    use super::*;

    #[test]
    fn malformed_subnets_are_refused() {
        for text in ["", "eth1", "10.0.0.0", "10.0.0/8", "0.0.0.0/0", "10.0.0.1/32", "::1/128", "::/-1", "::/8/8"] {
            assert!(text.parse::<Subnet>().is_err(), "{text}");
        }
    }

    #[test]
    fn random_subnets_round_trip_and_contain_exactly_their_prefix() {
        for seed in 0..2000 {
            let mut rng = Rng::new(seed);
            let width: u64 = *rng.pick(&[32, 128]);
            let address = |bits: u128| match width {
                32 => IpAddr::from(Ipv4Addr::from_bits(bits as u32)),
                _ => IpAddr::from(Ipv6Addr::from_bits(bits)),
            };
            let bits = (u128::from(rng.next_u64()) << 64) | u128::from(rng.next_u64());
            let (prefix, flipped) = (1 + rng.below(width - 1), rng.below(width));
            let mut text = format!("{}/{prefix}", address(bits));
            let subnet: Subnet = text.parse().unwrap();
            assert_eq!(subnet.contains(address(bits ^ (1_u128 << flipped))), flipped < width - prefix, "seed {seed}");
            text.insert(rng.index(text.len() + 1), *rng.pick(&['/', ':', '.', '9', ' ', 'é']));
            for parsed in [subnet].into_iter().chain(text.parse::<Subnet>().ok()) {
                assert_eq!(parsed.to_string().parse::<Subnet>().unwrap(), parsed, "seed {seed}");
            }
        }
    }

    #[test]
    fn a_source_address_outside_the_subnet_is_not_local_to_it() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let own = socket.local_addr().unwrap();
        let find = |subnet: &str| subnet.parse::<Subnet>().unwrap().local_address(own.port());
        assert_eq!(find("127.0.0.0/8"), Some(own));
        assert_eq!(find("127.9.0.0/16"), None, "its route has the source 127.0.0.1");
    }
}
