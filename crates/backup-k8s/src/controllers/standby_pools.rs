//! The operator's calls to standby volumes, behind a trait so that the controller runs in tests without pools.

use std::time::Duration;

use ballast_rpc::Endpoint;
use ballast_standby::{Held, Promoted, Status, Volume};
use futures_util::future::BoxFuture;

use super::error::Error;
use crate::job::Replicas;

/// Outlasts the retries of one request, so that the status shows the pools' own error.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The functions of [`ballast_standby`] that accept the control certificate.
#[tonic::async_trait]
pub(super) trait StandbyPools: Send + Sync {
    async fn status(&self, group: &[Replicas]) -> Result<Status, Error>;
    async fn catch_up(&self, group: &[Replicas]) -> Result<bool, Error>;
    async fn hold(&self, group: &[Replicas]) -> Result<Held, Error>;
    async fn release(&self, group: &[Replicas]) -> Result<(), Error>;
    async fn promoted(&self, group: &[Replicas]) -> Result<Option<Promoted>, Error>;
    async fn forget_promotion(&self, group: &[Replicas]) -> Result<(), Error>;
}

pub(super) struct Rpc;

#[tonic::async_trait]
impl StandbyPools for Rpc {
    async fn status(&self, group: &[Replicas]) -> Result<Status, Error> {
        let volumes = volumes(group)?;
        bounded(Box::pin(ballast_standby::status(&volumes))).await
    }

    async fn catch_up(&self, group: &[Replicas]) -> Result<bool, Error> {
        let volumes = volumes(group)?;
        bounded(Box::pin(ballast_standby::internal::catch_up(&volumes))).await
    }

    async fn hold(&self, group: &[Replicas]) -> Result<Held, Error> {
        let volumes = volumes(group)?;
        bounded(Box::pin(ballast_standby::hold(&volumes))).await
    }

    async fn release(&self, group: &[Replicas]) -> Result<(), Error> {
        let volumes = volumes(group)?;
        bounded(Box::pin(ballast_standby::release(&volumes))).await
    }

    async fn promoted(&self, group: &[Replicas]) -> Result<Option<Promoted>, Error> {
        let volumes = volumes(group)?;
        bounded(Box::pin(ballast_standby::promoted(&volumes))).await
    }

    async fn forget_promotion(&self, group: &[Replicas]) -> Result<(), Error> {
        let volumes = volumes(group)?;
        bounded(Box::pin(ballast_standby::forget_promotion(&volumes))).await
    }
}

fn volumes(group: &[Replicas]) -> Result<Vec<Volume>, Error> {
    let mut volumes = Vec::new();
    for volume in group {
        let mut pools = Vec::new();
        for (pool, endpoint) in &volume.pools {
            let endpoint = endpoint.parse::<Endpoint>();
            pools.push((*pool, endpoint.map_err(|error| Error::Blocked(format!("endpoint of pool {pool}: {error}")))?));
        }
        volumes.push(Volume::new(volume.id, pools));
    }
    Ok(volumes)
}

async fn bounded<T>(call: BoxFuture<'_, Result<T, ballast_standby::Error>>) -> Result<T, Error> {
    match tokio::time::timeout(TIMEOUT, call).await {
        Ok(result) => result.map_err(|error| Error::Waiting(error.to_string())),
        Err(_) => Err(Error::Waiting(format!("the pools did not respond in {TIMEOUT:?}"))),
    }
}
