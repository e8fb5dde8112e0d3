//! Parsers of values that several options share.

use std::net::{SocketAddr, ToSocketAddrs as _};

use ballast_api::BLOCK_SIZE;
use ballast_input::text::trim;
use ballast_local::size::ByteSize;

/// A smaller number of bytes is more likely a number that lacks its unit.
const MIN_PLAIN_BYTES: u64 = 1_000_000;
/// Help wraps at the terminal's width, or at this one.
const HELP_COLUMNS: usize = 100;

/// A size. A small number without a unit is refused unless it is a number of whole blocks.
pub(crate) fn size(text: &str) -> Result<ByteSize, String> {
    let text = trim(text);
    let size = text.parse::<ByteSize>().map_err(|error| error.to_string())?;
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

/// `ADDRESS:PORT` or `HOST:PORT`. A host's IPv4 address is preferred, because initiators try that first.
pub(crate) fn address(text: &str) -> Result<SocketAddr, String> {
    let expected = "expected ADDRESS:PORT or HOST:PORT, for example 127.0.0.1:3260 or [::1]:3260";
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

/// Wraps the help, and accepts keywords in any letter case.
pub(super) fn lenient(command: clap::Command) -> clap::Command {
    let command = command.max_term_width(HELP_COLUMNS).mut_subcommands(lenient);
    command.mut_args(|argument| match argument.get_action().takes_values() {
        true => argument.ignore_case(true),
        false => argument,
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
