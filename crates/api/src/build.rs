//! Identifies the running program in `--version`, logs, metrics and support bundles.
//!
//! The binary registers its identity at startup. A constant here would rebuild every crate after each commit.

use std::fmt;
use std::sync::OnceLock;

static CURRENT: OnceLock<Build> = OnceLock::new();

/// What a program was built from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Build {
    /// The release, such as `0.2.0`.
    pub version: &'static str,
    /// An abbreviated hash, with `-dirty` if the sources had uncommitted changes, or `unknown`.
    pub commit: &'static str,
    /// The disk format that pools are written in, or 0 if unknown.
    pub pool_format: u16,
}

impl Build {
    /// A build of this version.
    pub const fn new(commit: &'static str, pool_format: u16) -> Self {
        Self { version: env!("CARGO_PKG_VERSION"), commit, pool_format }
    }

    /// Makes this the result of [`Build::current`]. Only the first call has an effect.
    pub fn register(self) {
        CURRENT.get_or_init(|| self);
    }

    /// The registered build. A program that registered none knows only its version.
    pub fn current() -> Self {
        CURRENT.get().copied().unwrap_or(Self::new("unknown", 0))
    }

    /// The labels of the series `ballast_build_info`.
    pub fn labels(self) -> [(&'static str, String); 3] {
        let Self { version, commit, pool_format } = self;
        [("version", version.to_owned()), ("commit", commit.to_owned()), ("pool_format", pool_format.to_string())]
    }
}

impl fmt::Display for Build {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (commit {}, pool format {})", self.version, self.commit, self.pool_format)
    }
}
