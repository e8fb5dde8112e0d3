//! Directories and network namespaces whose names include the owning test's PID.
//!
//! A killed test cannot clean up, so the next test removes the resources of processes that no longer exist.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::process::{self, Signal};

const DIRECTORY: &str = "ballast-test-";
const NETWORK: &str = "ballast-test-";

/// Creates a directory that is removed on drop. Its path is short, because Unix socket paths are limited to 107 bytes.
pub fn directory() -> Result<TempDir> {
    let prefix = format!("{DIRECTORY}{}-", std::process::id());
    tempfile::Builder::new().prefix(&prefix).tempdir().context("cannot make a directory for the test's files")
}

/// The name of this process' network namespace.
pub fn network_name() -> String {
    format!("{NETWORK}{}", std::process::id())
}

fn owner_is_gone(name: &str, prefix: &str) -> bool {
    let digits = name.strip_prefix(prefix).map(|rest| rest.split('-').next().unwrap_or(rest));
    digits.and_then(|digits| digits.parse::<u32>().ok()).is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists())
}

/// Removes the directories, processes and namespaces left by killed tests.
pub fn sweep() {
    let names = |directory: &Path| -> Vec<String> {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    };
    let temporary = std::env::temp_dir();
    for name in names(&temporary).iter().filter(|name| owner_is_gone(name, DIRECTORY)) {
        let directory = temporary.join(name);
        // Processes that use the directory may still be running.
        process::mentioning(&directory).into_iter().for_each(|pid| process::signal(pid, Signal::KILL));
        let _best_effort = fs::remove_dir_all(directory);
    }
    for name in names(Path::new("/run/netns")).iter().filter(|name| owner_is_gone(name, NETWORK)) {
        let _best_effort = Command::new("ip").args(["netns", "delete", name]).status();
    }
}
