//! Stores and reads the control plane's description of a volume.

use ballast_api::VolumeId;
use ballast_api::control::Description;
use ballast_pool::{Pool, PoolError};
use prost::Message as _;
use tonic::{Code, Status};

const MAX_CONTENT_BYTES: usize = 255 << 10;

pub(super) async fn get(pool: &Pool, volume: VolumeId) -> Result<Description, Status> {
    let stored = blocking(pool, move |pool| pool.description(volume)).await?;
    // The control plane replaces one that is unreadable.
    Ok(Description::decode(&stored[..]).unwrap_or_default())
}

pub(super) async fn set(pool: &Pool, volume: VolumeId, description: Description) -> Result<(), Status> {
    if description.content.len() > MAX_CONTENT_BYTES {
        return Err(Status::invalid_argument(format!("a description has at most {MAX_CONTENT_BYTES} bytes")));
    }
    let store = || {
        let encoded = description.encode_to_vec();
        blocking(pool, move |pool| pool.set_description(volume, encoded))
    };
    match store().await {
        // Earlier descriptions are charged twice until the next checkpoint, and an idle pool makes none.
        Err(status) if status.code() == Code::ResourceExhausted && pool.checkpoint().await.is_ok() => store().await,
        result => result,
    }
}

async fn blocking<T: Send + 'static>(
    pool: &Pool,
    work: impl FnOnce(Pool) -> Result<T, PoolError> + Send + 'static,
) -> Result<T, Status> {
    let pool = pool.clone();
    let result = tokio::task::spawn_blocking(move || work(pool)).await;
    result.map_err(|error| Status::internal(error.to_string()))?.map_err(|error| match error {
        PoolError::UnknownReplica { .. } => Status::not_found(error.to_string()),
        PoolError::NoSpace { .. } => Status::resource_exhausted(error.to_string()),
        _ => Status::unavailable(error.to_string()),
    })
}
