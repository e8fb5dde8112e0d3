//! A volume's size in blocks.

use ballast_api::BLOCK_SIZE;
use ballast_api::k8s::{CStorVolume, quantity};

use crate::error::Error;

/// The desired size in blocks, from `spec.capacity`.
pub(crate) fn wanted_blocks(volume: &CStorVolume) -> Result<u64, Error> {
    in_blocks(&volume.spec.capacity)
}

/// The current size in blocks: the size that the Raft group has committed or, before the group
/// exists, the size of the founding replicas.
pub(crate) fn blocks(volume: &CStorVolume) -> Result<u64, Error> {
    let current = volume.status.as_ref().map(|status| status.capacity.as_str()).filter(|capacity| !capacity.is_empty());
    in_blocks(current.unwrap_or(&volume.spec.capacity))
}

/// Converts a Kubernetes quantity to blocks, rounding up.
pub(crate) fn in_blocks(capacity: &str) -> Result<u64, Error> {
    let bytes = quantity::parse_bytes(capacity).map_err(|error| Error::NotYet(error.to_string()))?;
    if bytes == 0 {
        return Err(Error::NotYet(String::from("spec.capacity is 0; set a size, for example 10Gi")));
    }
    Ok(bytes.div_ceil(BLOCK_SIZE as u64))
}
