//! What a worker runs. Each function returns only an error, after which the kubelet starts the container again.

use std::convert::Infallible;
use std::io::{self, Write as _};
use std::time::Duration;

use ballast_api::VolumeId;
use ballast_backup::Error;
use ballast_standby::internal::{Control, ship_until};
use ballast_standby::{Cause, FollowOptions, Origin, Report, ShipOptions, Shipment, Volume};
use serde_json::json;
use tokio::sync::watch;

use super::{Replicas, SHIPPED, Shipped};
use crate::services::Bucket;

/// A follower that is still stopping can interrupt a promotion. These retries are faster than the kubelet's.
const PROMOTION_RETRIES: u32 = 5;
const PROMOTION_PAUSE: Duration = Duration::from_secs(1);

fn volume(replicas: &Replicas) -> Result<Volume, Error> {
    Ok(Volume::new(replicas.id, replicas.endpoints()?))
}

fn failure(error: ballast_standby::Error) -> Error {
    if error.cause() == Cause::Refused { Error::Invalid(error.to_string()) } else { Error::Volume(error.into()) }
}

pub(super) async fn ship(
    bucket: &Bucket,
    members: Vec<Shipped>,
    options: &ShipOptions,
    is_unused: bool,
) -> Result<Infallible, Error> {
    let mut shipments = Vec::new();
    for member in members {
        let mut shipment = Shipment::new(volume(&member.volume)?, member.prefix);
        shipment.labels = member.labels;
        shipments.push(shipment);
    }
    let print = |report: &Report| _ = writeln!(io::stdout(), "{SHIPPED}{}", json!(report));
    let settings = bucket.settings()?;
    let (_never, control) = watch::channel(Control::new(false, is_unused));
    let result = ship_until(&settings, &shipments, options, &print, control).await;
    Err(failure(result.expect_err("only a stop ends the shipper without an error")))
}

pub(super) async fn follow(
    bucket: &Bucket,
    members: Vec<(Replicas, Origin)>,
    seeds: &[(VolumeId, Replicas)],
    until_ms: Option<u64>,
) -> Result<Infallible, Error> {
    let mut group = Vec::new();
    for (replicas, origin) in members {
        let standby = match seeds.iter().find(|(member, _)| *member == replicas.id) {
            Some((_, seed)) => volume(&replicas)?.with_seed(volume(seed)?),
            None => volume(&replicas)?,
        };
        group.push((standby, origin));
    }
    let mut options = FollowOptions::default();
    options.until_ms = until_ms;
    let settings = bucket.settings()?;
    Err(failure(ballast_standby::follow(&settings, group, &options).await))
}

pub(super) async fn promote(volumes: &[Replicas], until_ms: Option<u64>) -> Result<Infallible, Error> {
    let volumes = volumes.iter().map(volume).collect::<Result<Vec<_>, _>>()?;
    let mut retries = 0;
    while let Err(error) = ballast_standby::promote(&volumes, until_ms).await {
        if error.cause() == Cause::Refused || retries == PROMOTION_RETRIES {
            return Err(failure(error));
        }
        tracing::warn!(%error, "cannot promote the standby; will retry");
        retries += 1;
        tokio::time::sleep(PROMOTION_PAUSE).await;
    }
    tracing::info!("standby promoted");
    std::future::pending().await
}
