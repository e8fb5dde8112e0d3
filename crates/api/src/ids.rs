//! Identifiers. Each has its own type, so that a pool's id cannot be passed as a volume's.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// A malformed id from outside the process.
#[derive(Debug, thiserror::Error)]
pub enum IdError {
    /// Binary ids have 16 bytes.
    #[error("a {kind} id has 16 bytes, got {len}")]
    Length {
        /// The kind of id, such as "volume".
        kind: &'static str,
        /// The received length, in bytes.
        len: usize,
    },
}

macro_rules! uuid_id {
    ($(#[$doc:meta])* $name:ident, $kind:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
        pub struct $name(Uuid);

        impl $name {
            /// A new random id.
            pub fn random() -> Self {
                Self(Uuid::new_v4())
            }

            /// Creates an id from its 16 bytes.
            pub const fn from_bytes(bytes: [u8; 16]) -> Self {
                Self(Uuid::from_bytes(bytes))
            }

            /// Decodes an id from a message. Fails unless there are exactly 16 bytes.
            pub fn from_slice(bytes: &[u8]) -> Result<Self, IdError> {
                Uuid::from_slice(bytes).map(Self).map_err(|_| IdError::Length { kind: $kind, len: bytes.len() })
            }

            /// The id's 16 bytes.
            pub const fn as_bytes(&self) -> &[u8; 16] {
                self.0.as_bytes()
            }

            /// The id's 16 bytes, for a message.
            pub fn to_bytes(self) -> bytes::Bytes {
                bytes::Bytes::copy_from_slice(self.as_bytes())
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($kind, ":{}"), self.0)
            }
        }

        impl FromStr for $name {
            type Err = uuid::Error;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                Uuid::from_str(text).map(Self)
            }
        }
    };
}

uuid_id!(
    /// A volume; also names its Raft group.
    VolumeId,
    "volume"
);
uuid_id!(
    /// A pool, written into the label of each of its devices.
    PoolId,
    "pool"
);
uuid_id!(
    /// A snapshot of a volume. Never reused.
    SnapshotId,
    "snapshot"
);
uuid_id!(
    /// One run of a target process. It is new at each start, so that two targets are never
    /// confused.
    TargetId,
    "target"
);

/// A member of a volume's Raft group. Never reused within a volume: a wiped disk joins under a new
/// id.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct ReplicaId(pub u64);

impl ReplicaId {
    /// The role is part of the id, so it can never change and every member agrees on it.
    const WITNESSES: std::ops::Range<u64> = 9_000_000_000_000..10_000_000_000_000;

    /// The id of a witness, from a number that the volume has not used.
    pub const fn witness(number: u64) -> Self {
        Self(Self::WITNESSES.start + number)
    }

    /// Whether this member only votes: it stores no data and never leads.
    pub fn is_witness(self) -> bool {
        Self::WITNESSES.contains(&self.0)
    }

    /// The id without the witness offset.
    pub fn number(self) -> u64 {
        if self.is_witness() { self.0 - Self::WITNESSES.start } else { self.0 }
    }
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The number that a target commits to the log when it takes over a volume. Older epochs are
/// fenced.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Epoch(pub u64);

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
