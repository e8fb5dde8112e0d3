//! Finds the commit for `ballast --version`. `BALLAST_COMMIT` gives it where the sources have no repository.

use std::path::Path;
use std::process::Command;

/// What the binary is built from, relative to the workspace.
const SOURCES: [&str; 3] = ["crates", "Cargo.toml", "Cargo.lock"];

fn main() {
    println!("cargo:rerun-if-env-changed=BALLAST_COMMIT");
    let given = std::env::var("BALLAST_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(checked_out_commit).unwrap_or_else(|| "unknown".to_owned());
    assert!(
        commit.len() <= 64 && commit.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)),
        "BALLAST_COMMIT must be at most 64 letters, digits, dots, dashes and underscores"
    );
    println!("cargo:rustc-env=BUILD_COMMIT={commit}");
}

fn checked_out_commit() -> Option<String> {
    let workspace = Path::new("../..");
    let git = |arguments: &[&str]| {
        let output = Command::new("git").arg("--no-optional-locks").args(arguments).current_dir(workspace).output();
        let output = output.ok().filter(|output| output.status.success())?;
        Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
    };
    // Sources that were unpacked inside another repository are not at its commit.
    if !git(&["rev-parse", "--show-prefix"])?.is_empty() {
        return None;
    }
    let references = ["HEAD", "refs/heads", "packed-refs", "reftable"];
    let references = references.iter().filter_map(|name| git(&["rev-parse", "--git-path", name]));
    for path in references.chain(SOURCES.map(str::to_owned)).map(|path| workspace.join(path)) {
        // Cargo treats a missing file as changed at every build.
        if path.exists() {
            println!("cargo:rerun-if-changed={}", path.display());
        }
    }
    let commit = git(&["rev-parse", "--short=7", "HEAD"])?;
    let changes = git(&[["status", "--porcelain", "--"].as_slice(), &SOURCES].concat())?;
    Some(if changes.is_empty() { commit } else { format!("{commit}-dirty") })
}
