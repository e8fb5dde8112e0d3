//! What the S3 servers of the tests share.

use std::io::Write as _;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) const ACCESS_KEY: &str = "test-access-key";
pub(crate) const SECRET_KEY: &str = "test-secret-key";
/// The ports that one server may use.
const PORTS: u16 = 8;

/// Looks in `target/tools` and `PATH`. If the program is in neither, it prints SKIPPED.
pub(crate) fn find_program(name: &str) -> Option<PathBuf> {
    let tools = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/tools");
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut candidates = std::iter::once(tools).chain(std::env::split_paths(&path)).map(|dir| dir.join(name));
    let program = candidates.find(|program| program.is_file());
    if program.is_none() {
        // Unlike `eprintln!`, this is not captured by the test harness.
        writeln!(std::io::stderr(), "SKIPPED: no object store `{name}`; run scripts/install-tools.sh").ok();
    }
    program
}

/// Sends a signed request with these further arguments of curl, and returns the HTTP status.
pub(crate) fn request(method: &str, url: &str, arguments: &[&str]) -> String {
    let user = format!("{ACCESS_KEY}:{SECRET_KEY}");
    let signature = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"];
    unsigned_request(method, url, &[&signature, &["--user", &user][..], arguments].concat())
}

/// Like [`request`], without the signature of S3.
pub(crate) fn unsigned_request(method: &str, url: &str, arguments: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.args(["--disable", "--silent", "--noproxy", "*", "--max-time", "20", "--output", "/dev/null"])
        .args(["--write-out", "%{http_code}", "--request", method])
        .args(arguments)
        .arg(url);
    String::from_utf8_lossy(&curl.output().expect("curl is installed").stdout).into_owned()
}

/// Finds free ports below the ephemeral range, where no outgoing connection can take them. Returns the
/// first one, and a listener on the port before it.
pub(crate) fn reserve_ports() -> (u16, TcpListener) {
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok();
    let mut blocks = (0..500).map(|step| 20_000 + (std::process::id() + step) as u16 % 500 * (PORTS + 2));
    let reserve = |base: u16| {
        let reservation = bind(base)?;
        (base + 1..=base + PORTS).all(|port| bind(port).is_some()).then_some((base + 1, reservation))
    };
    blocks.find_map(reserve).expect("free ports")
}
