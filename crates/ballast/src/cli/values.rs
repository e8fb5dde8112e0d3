//! Parsers of values that several options share.

use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;

use ballast_api::BLOCK_SIZE;
use ballast_api::quantity::parse_bytes;
use ballast_input::number::check_separators;
use ballast_input::text::{flag, trim};
use ballast_input::time;
use ballast_local::size::{ByteSize, SizeError};
use clap::builder::{PathBufValueParser, TypedValueParser};

/// A smaller number of bytes is more likely a number that lacks its unit.
const MIN_PLAIN_BYTES: u64 = 1_000_000;
const MAX_BYTES: u64 = 1 << 63;

/// A size. A small number without a unit is refused unless it is a number of whole blocks.
pub(crate) fn size(text: &str) -> Result<ByteSize, String> {
    let text = trim(text);
    // A point is a decimal mark, as in a Kubernetes quantity. Only `.000` makes no sense as a fraction.
    if text.contains(',') || text.contains(".000") {
        check_separators(text).map_err(|error| error.to_string())?;
    }
    let size = match (text.parse::<ByteSize>(), parse_bytes(text)) {
        (Ok(size), _) => size,
        // A spelling that only Kubernetes has, such as 1e9.
        (Err(SizeError::Number(_) | SizeError::Unit { .. }), Ok(bytes @ MIN_PLAIN_BYTES..=MAX_BYTES)) => {
            ByteSize(bytes)
        }
        (Err(error), _) => return Err(error.to_string()),
    };
    let has_unit = text.ends_with(|last: char| last.is_ascii_alphabetic());
    if !has_unit && size.0 < MIN_PLAIN_BYTES && !size.0.is_multiple_of(BLOCK_SIZE as u64) {
        return Err(format!("'{text}' has no unit; write {text}Gi or {text}Mi, or {text}B for bytes"));
    }
    Ok(size)
}

/// A size in bytes, or 0.
pub(crate) fn size_or_zero(text: &str) -> Result<u64, String> {
    if trim(text) == "0" { Ok(0) } else { size(text).map(|size| size.0) }
}

/// Any number of bytes, or a size.
pub(super) fn bytes(text: &str) -> Result<u64, String> {
    count(text).or_else(|_| size_or_zero(text))
}

pub(super) fn count(text: &str) -> Result<u64, String> {
    trim(text).parse().map_err(|error| format!("{error}; expected a whole number without separators"))
}

/// A number of seconds, or a duration.
pub(super) fn seconds(text: &str) -> Result<u64, String> {
    // For a timeout, `off` could mean never or at once.
    if flag(text).is_some() {
        return Err(String::from("expected a number of seconds, or a duration such as 90s or 15m"));
    }
    count(text).or_else(|_| time::duration(text).map_err(|error| error.to_string()))
}

/// The variable of a flag that has no value.
pub(super) fn switch(text: &str) -> Result<bool, &'static str> {
    match trim(text) {
        "1" => Ok(true),
        "0" | "" => Ok(false),
        word => flag(word).ok_or("expected true or false"),
    }
}

/// The entry of `known` that is meant, so that commands can compare it exactly.
pub(super) fn keyword(text: &str, known: &[String]) -> Result<String, String> {
    let is_meant =
        |name: &&String| name.eq_ignore_ascii_case(trim(text)) || flag(text).is_some_and(|on| flag(name) == Some(on));
    known.iter().find(is_meant).cloned().ok_or_else(|| format!("possible values: {}", known.join(", ")))
}

/// Checks the host in `HOST:PORT`. The resolver would read 10.0.0.010 as 10.0.0.8, and 10.1.2 as 10.1.0.2.
pub(super) fn check_host(text: &str) -> Result<(), String> {
    let Some((start, _)) = trim(text).rsplit_once(':') else { return Ok(()) };
    let host = start.split_once("://").map_or(start, |(_, host)| host);
    let is_number = |part: &str| match part.strip_prefix("0x") {
        Some(digits) => u32::from_str_radix(digits, 16).is_ok(),
        None => part.parse::<u32>().is_ok(),
    };
    // A lone 0 is the customary short form of 0.0.0.0.
    if host != "0" && host.split('.').all(is_number) && host.parse::<Ipv4Addr>().is_err() {
        return Err(format!("'{host}' is not an IPv4 address; write four decimal numbers without leading zeroes"));
    }
    Ok(())
}

/// `ADDRESS:PORT` or `HOST:PORT`. A host's IPv4 address is preferred, because initiators try that first.
pub(crate) fn address(text: &str) -> Result<SocketAddr, String> {
    let expected = "expected ADDRESS:PORT or HOST:PORT, for example 127.0.0.1:3260 or [::1]:3260";
    check_host(text)?;
    let found = trim(text).to_socket_addrs().map_err(|error| format!("{error}; {expected}"))?;
    found.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| expected.to_owned())
}

/// An initiator's name, or the start of one followed by `*`.
pub(crate) fn initiator(text: &str) -> Result<String, String> {
    match trim(text) {
        name if name.is_empty() || name.contains([',', ' ']) => {
            Err(String::from("expected one initiator name; repeat the option for more"))
        }
        name => Ok(name.to_owned()),
    }
}

/// The path of a sparse image. Elsewhere `-` means standard output, so it must not become a file's name here.
pub(super) fn image_file() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path: PathBuf| match path.to_str() {
        Some("-") => Err("this command cannot write to standard output; for a file of that name, write ./-"),
        _ => Ok(path),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_size_needs_a_unit() {
        assert!(size("10").unwrap_err().contains("10Gi"));
        assert!(size_or_zero("512").is_err() && size_or_zero("much").is_err());
        for (text, bytes) in [("10B", 10), ("4096", 4096), ("2000000", 2_000_000), (" 64mi ", 64 << 20), ("0", 0)] {
            assert_eq!(size_or_zero(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn an_address_may_name_its_host() {
        assert_eq!(address(" localhost:3260"), Ok(([127, 0, 0, 1], 3260).into()));
        assert_eq!(address("[::1]:1").unwrap().to_string(), "[::1]:1");
        assert!(address("3260").unwrap_err().contains("ADDRESS:PORT"));
    }
}
