//! CSI's SnapshotMetadata over real pools. The controller runs in this process, against a simulated API server.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use ballast_api::k8s::records::ADOPT;
use ballast_api::k8s::{CStorPool, CStorVolume};
use ballast_apisim::ApiSim;
use ballast_tests::cluster::{Cluster, Options};
use ballast_tests::process::WAIT_TIMEOUT;
use ballast_tests::runner::{Outcome, Test, TestResult};
use ballast_tests::skip_if;
use serde_json::{Map, Value, from_value, json};
use tonic::Request;
use tonic::transport::Channel;

use crate::support::{ballast, io, no_qemu, pool_with, wait_status};

const NAMESPACE: &str = "openebs";
const MIB: usize = 1 << 20;

pub(crate) const TESTS: &[Test] =
    &[("the_ranges_turn_the_older_snapshot_into_the_newer", the_ranges_turn_the_older_snapshot_into_the_newer)];

// The messages are declared again from the specification, so that a wrong field number in the driver shows.
#[derive(prost::Message)]
struct AllocatedRequest {
    #[prost(string, tag = "1")]
    snapshot: String,
}

#[derive(prost::Message)]
struct DeltaRequest {
    #[prost(string, tag = "1")]
    base: String,
    #[prost(string, tag = "2")]
    target: String,
    #[prost(int32, tag = "4")]
    max_results: i32,
}

#[derive(prost::Message)]
struct Ranges {
    #[prost(int64, tag = "2")]
    capacity: i64,
    #[prost(message, repeated, tag = "3")]
    ranges: Vec<Range>,
}

#[derive(prost::Message)]
struct Range {
    #[prost(int64, tag = "1")]
    offset: i64,
    #[prost(int64, tag = "2")]
    size: i64,
}

/// The objects of the volume `v`, whose leader is said to be `pool`.
fn objects(cluster: &Cluster, pool: &str) -> Result<ApiSim> {
    let json = |line: &str| Ok::<Value, anyhow::Error>(serde_json::from_str(&ballast(cluster, line)?)?);
    let mut records = Map::new();
    for snapshot in json("volume snapshot list v -o json")?.as_array().context("no list")? {
        let taken = json!({"bytes": snapshot["size_bytes"], "unixMs": snapshot["taken_ms"], "used": true});
        records.insert(
            snapshot["name"].as_str().context("no name")?.into(),
            json!({"id": snapshot["id"], "state": {"ready": taken}}),
        );
    }
    let annotations =
        json!({ADOPT: json("volume show v -o json")?["id"], "openebs.io/snapshots": Value::from(records).to_string()});
    let endpoint = format!("unix:{}/run/{pool}.sock", cluster.data_dir().display());
    let sim = ApiSim::new(1);
    sim.namespace(NAMESPACE)?;
    sim.insert::<CStorPool>(&from_value(
        json!({"metadata": {"name": pool}, "spec": {}, "status": {"endpoint": endpoint}}),
    )?)?;
    let mut volume = CStorVolume::new("v", Default::default());
    volume.metadata = from_value(json!({"name": "v", "namespace": NAMESPACE, "annotations": annotations}))?;
    volume.status = Some(from_value(json!({"formed": true, "leader": pool}))?);
    sim.insert(&volume)?;
    Ok(sim)
}

async fn call(channel: Channel, method: &str, request: impl prost::Message + 'static) -> Result<Vec<Ranges>> {
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await?;
    let path = format!("/csi.v1.SnapshotMetadata/{method}").parse()?;
    let mut stream =
        client.server_streaming(Request::new(request), path, tonic_prost::ProstCodec::default()).await?.into_inner();
    let mut messages = Vec::new();
    while let Some(message) = stream.message().await? {
        messages.push(message);
    }
    Ok(messages)
}

/// Asks a new controller, which reads from `pool`.
fn ranges(cluster: &Cluster, pool: &str, base: Option<&str>, target: &str) -> Result<Vec<Ranges>> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let (sim, socket) = (objects(cluster, pool)?, cluster.scratch().join("csi.sock"));
        _ = fs::remove_file(&socket);
        let address = format!("unix:{}", socket.display());
        let ask = async {
            while !socket.exists() {
                tokio::task::yield_now().await;
            }
            let (channel, target) =
                (tonic::transport::Endpoint::try_from(address.clone())?.connect().await?, format!("v@{target}"));
            match base {
                None => call(channel, "GetMetadataAllocated", AllocatedRequest { snapshot: target }).await,
                Some(base) => {
                    call(
                        channel,
                        "GetMetadataDelta",
                        DeltaRequest { base: format!("v@{base}"), target, max_results: 2 },
                    )
                    .await
                }
            }
        };
        let endpoint = address.parse()?;
        tokio::select! {
            ended = ballast_csi::controller::run(sim.client("csi"), NAMESPACE, &endpoint, std::future::pending()) => {
                anyhow::bail!("the controller has ended: {ended:?}")
            }
            messages = ask => messages,
        }
    })
}

fn image(cluster: &Cluster, snapshot: &str) -> Result<Vec<u8>> {
    let file = cluster.scratch().join(format!("{snapshot}.raw"));
    if !file.exists() {
        ballast(cluster, &format!("volume export v {} --snapshot {snapshot}", file.display()))?;
    }
    Ok(fs::read(file)?)
}

/// Copies the reported ranges of `target` over `base`, and compares. Returns the MiB that were reported.
fn apply(cluster: &Cluster, pool: &str, base: Option<&str>, target: &str) -> Result<usize> {
    let wanted = image(cluster, target)?;
    let mut copy = base.map(|base| image(cluster, base)).transpose()?.unwrap_or_default();
    let (mut end, mut copied) = (0, 0);
    for Ranges { capacity, ranges } in ranges(cluster, pool, base, target)? {
        copy.resize(capacity.try_into()?, 0);
        for Range { offset, size } in ranges {
            let (start, size) = (usize::try_from(offset)?, usize::try_from(size)?);
            ensure!(start >= end && size > 0, "the ranges are not ascending and disjoint");
            (end, copied) = (start + size, copied + size);
            copy[start..end].copy_from_slice(&wanted[start..end]);
        }
    }
    ensure!(copy == wanted, "the ranges of {pool} do not turn {base:?} into {target}");
    Ok(copied / MIB)
}

fn the_ranges_turn_the_older_snapshot_into_the_newer() -> TestResult {
    skip_if!(no_qemu());
    let mut cluster = Cluster::start(Options { pools: 2, replicas: 1, ..Options::with_volumes(&[("v", "32Mi")]) })?;
    let url = cluster.url("v");
    let snapshot = |cluster: &Cluster, name: &str| ballast(cluster, &format!("volume snapshot create v {name}"));
    io(&url, "write -P 1", 0..8)?;
    io(&url, "write -P 2", 20..22)?;
    snapshot(&cluster, "first")?;
    io(&url, "discard", 2..4)?;
    io(&url, "write -P 3", 6..7)?;
    io(&url, "write -P 3", 12..13)?;
    snapshot(&cluster, "trimmed")?;
    ballast(&cluster, "volume grow v 48Mi")?;
    io(&url, "write -P 4", 40..41)?;
    snapshot(&cluster, "grown")?;
    ballast(&cluster, "volume revert v --snapshot first --no-keep")?;
    snapshot(&cluster, "reverted")?;

    let first = pool_with(&mut cluster, "leader")?;
    let steps = [(None, "first"), (Some("first"), "trimmed"), (Some("trimmed"), "grown"), (Some("grown"), "reverted")];
    let sizes =
        steps.iter().map(|(base, target)| apply(&cluster, &first, *base, target)).collect::<Result<Vec<_>>>()?;
    ensure!(sizes == [10, 4, 1, 5], "more was reported than has changed: {sizes:?} MiB");
    ensure!(ranges(&cluster, &first, Some("grown"), "first").is_err(), "a newer base was accepted");

    ballast(&cluster, &format!("pool drain {first}"))?;
    wait_status(&cluster, "the replica has moved", |status| status["volumes"][0]["replicas"][0]["pool"] != *first)?;
    cluster.wait_whole(WAIT_TIMEOUT)?;
    io(&url, "write -P 5", 1..2)?;
    snapshot(&cluster, "rebuilt")?;
    let second = pool_with(&mut cluster, "leader")?;
    for (base, target) in
        steps.into_iter().chain([(Some("reverted"), "rebuilt"), (Some("first"), "rebuilt"), (None, "rebuilt")])
    {
        apply(&cluster, &second, base, target)?;
    }
    cluster.stop()?;
    Ok(Outcome::Passed)
}
