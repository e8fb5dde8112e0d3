//! Prints the task polls, allocations and copies per I/O, for the patterns of `compare.sh`.

use anyhow::{Context, Result};
use ballast_tests::cost::Meter;

/// Kind, size, queue depth and number of commands.
const PATTERNS: [(&str, &str, u32, u32); 6] = [
    ("randwrite", "4k", 32, 10_000),
    ("randwrite", "4k", 1, 3000),
    ("randread", "4k", 32, 20_000),
    ("randread", "4k", 1, 10_000),
    ("write", "128k", 16, 1000),
    ("read", "128k", 16, 2000),
];

fn main() -> Result<()> {
    for (volumes, patterns) in [(1, &PATTERNS[..]), (16, &PATTERNS[..1])] {
        let mut meter = Meter::start(volumes)?.context("this needs root and a kernel with uprobes")?;
        for (kind, size, depth, ops) in patterns {
            println!("{kind} {size}, depth {depth}, volumes {volumes}: {}", meter.measure(kind, size, *depth, *ops)?);
        }
    }
    Ok(())
}
