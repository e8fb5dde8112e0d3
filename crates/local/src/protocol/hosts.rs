//! The request that readmits a host.

use super::{PrivateRequest, PrivateResponse, ProtocolError, RESPONSE_TIMEOUT, exchange};
use crate::datadir::DataDir;
use crate::names::VolumeName;

/// Lets a refused host use a volume as if it had logged out.
pub async fn readmit(dir: &DataDir, name: VolumeName, host: String) -> Result<(), ProtocolError> {
    match exchange(dir, &PrivateRequest::Readmit { name, host }, RESPONSE_TIMEOUT).await? {
        PrivateResponse::Readmitted => Ok(()),
        other => Err(other.into_error()),
    }
}
