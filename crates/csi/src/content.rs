//! The record that decides whether a volume may be formatted.

use ballast_api::k8s::CStorVolume;
use kube::ResourceExt as _;

/// What precedes the data of an encrypted volume.
pub(crate) const LUKS_HEADER_BYTES: u64 = 2 << 20;

/// The CStorVolume annotation that holds a [`Content`].
pub(crate) const ANNOTATION: &str = "openebs.io/content";

/// Only ever advances, in the order listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Content {
    /// Never written.
    Blank,
    /// mkfs has started, but no pod has had the volume.
    Formatting,
    /// May hold user data. A missing or unknown record also means this.
    Used,
}

impl Content {
    pub(crate) fn of(volume: &CStorVolume) -> Self {
        Self::parse(volume.annotations().get(ANNOTATION).map_or("", String::as_str))
    }

    pub(crate) fn parse(text: &str) -> Self {
        [Self::Blank, Self::Formatting].into_iter().find(|content| content.name() == text).unwrap_or(Self::Used)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Blank => "blank",
            Self::Formatting => "formatting",
            Self::Used => "used",
        }
    }
}
