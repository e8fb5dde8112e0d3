//! Derives the default sizes of a pool's caches from the memory available to this process.

use std::path::Path;

/// The default block cache is the memory divided by this. A file server's page cache would take at least as much, and
/// it leaves enough for other workloads.
const CACHE_SHARE: u64 = 8;

/// The assumed memory in bytes, if the kernel does not report it.
const FALLBACK: u64 = 1 << 30;

/// An eighth of the machine's memory or of the cgroup's limit, whichever is lower.
pub(crate) fn default_cache() -> u64 {
    available() / CACHE_SHARE
}

/// A quarter of the same memory, for log entries that are retained for lagging replicas.
pub(crate) fn default_log_memory() -> u64 {
    available() / 4
}

fn available() -> u64 {
    let read = |path: &Path| std::fs::read_to_string(path).ok();
    let group = read(Path::new("/proc/self/cgroup")).and_then(|text| limit_file(&text)).and_then(|path| read(&path));
    // In a container under cgroup v1, its own group is mounted as the root.
    let group = group.or_else(|| read(Path::new("/sys/fs/cgroup/memory/memory.limit_in_bytes")));
    let machine = read(Path::new("/proc/meminfo")).and_then(|text| total(&text));
    let limit = group.and_then(|text| text.trim().parse().ok());
    machine.into_iter().chain(limit).min().unwrap_or(FALLBACK)
}

/// `MemTotal` of /proc/meminfo, in bytes.
fn total(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// The path of the cgroup v2 memory limit. The file contains `max` if there is no limit.
fn limit_file(cgroup: &str) -> Option<std::path::PathBuf> {
    let group = cgroup.lines().find_map(|line| line.strip_prefix("0::"))?;
    Some(Path::new("/sys/fs/cgroup").join(group.trim_start_matches('/')).join("memory.max"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn meminfo_and_cgroup_files_are_parsed() {
        assert_eq!(total("MemTotal:       24576 kB\nMemFree: 1 kB\n"), Some(24 << 20));
        assert_eq!(total("MemFree: 1 kB\n"), None);
        let path = limit_file("12:cpu:/x\n0::/kubepods/pod7\n").unwrap();
        assert_eq!(path, Path::new("/sys/fs/cgroup/kubepods/pod7/memory.max"));
        assert_eq!(limit_file("0::/\n").unwrap(), Path::new("/sys/fs/cgroup/memory.max"));
        assert_eq!(limit_file("3:memory:/x\n"), None);
        let cache = default_cache();
        assert!(cache > 1 << 20, "{cache}");
    }
}
