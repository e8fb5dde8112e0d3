//! A volume's size in blocks.

use ballast_api::BLOCK_SIZE;
use ballast_api::k8s::{CStorVolume, quantity};

use crate::error::Error;

/// The size that the volume shall have, in blocks.
pub(crate) fn wanted_blocks(volume: &CStorVolume) -> Result<u64, Error> {
    in_blocks(&volume.spec.capacity)
}

/// The size that it has: what its group has agreed on, or what its first replicas are made with.
pub(crate) fn blocks(volume: &CStorVolume) -> Result<u64, Error> {
    let has = volume.status.as_ref().map(|status| status.capacity.as_str()).filter(|capacity| !capacity.is_empty());
    in_blocks(has.unwrap_or(&volume.spec.capacity))
}

/// A quantity in blocks.
pub(crate) fn in_blocks(capacity: &str) -> Result<u64, Error> {
    let bytes = quantity::parse_bytes(capacity).map_err(|error| Error::NotYet(error.to_string()))?;
    if bytes == 0 {
        return Err(Error::NotYet(String::from("spec.capacity is 0; set a size, for example 10Gi")));
    }
    Ok(bytes.div_ceil(BLOCK_SIZE as u64))
}
