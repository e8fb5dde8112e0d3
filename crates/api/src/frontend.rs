//! The protocol over which hosts reach a volume.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The protocol between a host and a volume's target. The volume's qualified name selects it: a
/// target serves an NQN over NVMe/TCP, and any other name over iSCSI.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Frontend {
    /// iSCSI.
    #[default]
    Iscsi,
    /// NVMe/TCP.
    Nvme,
}

/// The text names no [`Frontend`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("write iscsi or nvme")]
#[non_exhaustive]
pub struct UnknownFrontend;

impl Frontend {
    /// The protocol that an IQN or NQN belongs to.
    pub fn of_name(qualified_name: &str) -> Self {
        if qualified_name.starts_with("nqn.") { Self::Nvme } else { Self::Iscsi }
    }

    /// What precedes a volume's name in its IQN or NQN.
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Iscsi => "iqn.2016-09.com.openebs.cstor:",
            Self::Nvme => "nqn.2016-09.com.openebs.cstor:",
        }
    }

    /// The IQN or NQN of a volume.
    pub fn qualify(self, volume: &str) -> String {
        format!("{}{volume}", self.prefix())
    }
}

impl fmt::Display for Frontend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Iscsi => "iscsi",
            Self::Nvme => "nvme",
        })
    }
}

impl FromStr for Frontend {
    type Err = UnknownFrontend;

    /// Ignores case and separators, and accepts the names that other drivers use.
    fn from_str(text: &str) -> Result<Self, UnknownFrontend> {
        match text.trim().to_ascii_lowercase().replace(['-', '_', '/'], "").as_str() {
            "iscsi" => Ok(Self::Iscsi),
            "nvme" | "nvmetcp" | "nvmf" | "nvmeof" => Ok(Self::Nvme),
            _ => Err(UnknownFrontend),
        }
    }
}
