//! The pools' wall clocks, through `tools/skewedclock.c`.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::preload::preload;

/// In seconds: less and more than a rewind window, in both directions.
pub(crate) const ERRORS: [i64; 6] = [-86_400, -300, -4, 4, 300, 86_400];
const POOLS: usize = 8;

pub(crate) struct Clocks {
    file: File,
    path: PathBuf,
}

impl Clocks {
    pub(crate) fn create(directory: &Path) -> Result<Self> {
        let path = directory.join("clocks");
        let clocks = Self { file: File::create(&path)?, path };
        clocks.set_all(0);
        Ok(clocks)
    }

    /// Controls the pools that `up` starts.
    pub(crate) fn attach(&self, up: &mut Command) -> Result<()> {
        preload(up, "skewedclock")?.env("SKEWEDCLOCK_FILE", &self.path);
        Ok(())
    }

    pub(crate) fn set(&self, pool: usize, error: i64) {
        self.file.write_all_at(&error.to_ne_bytes(), (pool * size_of::<i64>()) as u64).expect("the file is writable");
    }

    pub(crate) fn set_all(&self, error: i64) {
        (0..POOLS).for_each(|pool| self.set(pool, error));
    }
}
