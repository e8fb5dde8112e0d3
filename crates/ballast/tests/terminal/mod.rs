//! Runs the program on a pseudo-terminal, with script(1).

use std::path::Path;
use std::process::Command;

/// Returns what the terminal received. A shell reads `arguments`.
pub(crate) fn run(data_dir: &Path, arguments: &str, typed: &str) -> String {
    let input = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&input, typed).expect("it is writable");
    let line = format!("'{}' {arguments}", env!("CARGO_BIN_EXE_ballast"));
    let mut script = Command::new("script");
    script.args(["-qc", &line, "/dev/null"]).env("SHELL", "/bin/sh").env("BALLAST_DATA_DIR", data_dir);
    script.env("TERM", "xterm").env_remove("NO_COLOR");
    let output = script.stdin(input.reopen().expect("it is readable")).output().expect("script runs");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
