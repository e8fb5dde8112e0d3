//! Reads the I/O counters from the targets' metrics.
//!
//! A port-forward ends inside the pod, so it needs no route to the cluster and no network policy blocks it.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_api::k8s::labels;
use futures_util::StreamExt as _;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::Portforwarder;

use super::fetch::{Fetcher, Query};
use super::objects;
use crate::model::{Gap, IoSample, VolumeIo, now_ms};

const CONCURRENT: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_METRICS_BYTES: usize = 4 << 20;

#[derive(Debug, thiserror::Error)]
enum ScrapeError {
    #[error("cannot forward a port to its target; this needs the permission for pods/portforward ({0})")]
    Forward(Box<kube::Error>),
    #[error("its target did not send metrics: {0}")]
    Http(Box<dyn std::error::Error + Send + Sync>),
    #[error("its target did not respond within {} s", TIMEOUT.as_secs())]
    Timeout,
    #[error("its target does not serve it")]
    NotServed,
}

/// A target's counters, and whether it is the active one rather than a standby.
type Scraped = (bool, VolumeIo);

pub(super) async fn sample(fetcher: &Fetcher, namespace: &str, wanted: impl Fn(&str) -> bool) -> IoSample {
    let gap = |what: String, why: String| Gap { what, why, essential: false };
    let query = Query::new("v1", "pods").within(namespace).labels(&format!("{}=cstor-target", labels::TARGET));
    let pods: Vec<objects::Pod> = match fetcher.list(query.fields("status.phase=Running")).await {
        Ok(pods) => pods,
        Err(error) => return IoSample { gaps: vec![gap("targets".into(), error.to_string())], volumes: Vec::new() },
    };
    let api: Api<Pod> = Api::namespaced(fetcher.client.clone(), namespace);
    let mut scrapes = Vec::new();
    for pod in pods.into_iter().filter(|pod| pod.metadata.deletion_timestamp.is_none()) {
        if let Some(volume) = pod.metadata.label(labels::PERSISTENT_VOLUME).filter(|volume| wanted(volume)) {
            scrapes.push(scrape(api.clone(), pod.metadata.name.clone(), volume.to_owned()));
        }
    }
    let results: Vec<_> = futures_util::stream::iter(scrapes).buffer_unordered(CONCURRENT).collect().await;
    let (mut served, mut failed) = (BTreeMap::new(), BTreeMap::new());
    for (volume, result) in results {
        match result {
            Ok((true, counters)) => _ = served.insert(volume, counters),
            Ok((false, _)) => _ = failed.entry(volume).or_insert(ScrapeError::NotServed),
            Err(error) => _ = failed.insert(volume, error),
        }
    }
    failed.retain(|volume, _| !served.contains_key(volume));
    let gaps = failed.into_iter().map(|(volume, error)| gap(volume, error.to_string())).collect();
    IoSample { volumes: served.into_values().collect(), gaps }
}

async fn scrape(api: Api<Pod>, pod: String, volume: String) -> (String, Result<Scraped, ScrapeError>) {
    let text = tokio::time::timeout(TIMEOUT, metrics(&api, &pod)).await.unwrap_or(Err(ScrapeError::Timeout));
    let result = text.map(|text| parse(&text, &volume, now_ms()));
    (volume, result)
}

/// A dropped `Portforwarder` would leave its task and its connection behind.
struct Forward(Portforwarder);

impl Drop for Forward {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn metrics(api: &Api<Pod>, pod: &str) -> Result<String, ScrapeError> {
    let forward = api.portforward(pod, &[labels::METRICS_PORT]).await;
    let mut forward = Forward(forward.map_err(|error| ScrapeError::Forward(Box::new(error)))?);
    let stream = forward.0.take_stream(labels::METRICS_PORT);
    let stream = stream.ok_or_else(|| ScrapeError::Http("the port was not forwarded".into()))?;
    get(stream).await.map_err(ScrapeError::Http)
}

async fn get(stream: tokio::io::DuplexStream) -> Result<String, Box<dyn std::error::Error + Send + Sync>> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let request = http::Request::get("/metrics").header("host", "localhost").header("connection", "close");
    let request = request.body(Empty::<Bytes>::new())?;
    // The connection ends when the sender is dropped, and its errors reach the response.
    tokio::spawn(connection);
    let response = sender.send_request(request).await?;
    if !response.status().is_success() {
        return Err(format!("status {}", response.status()).into());
    }
    let body = Limited::new(response.into_body(), MAX_METRICS_BYTES).collect().await?.to_bytes();
    Ok(String::from_utf8_lossy(&body).into_owned())
}

/// Reads the Prometheus text of a target that serves one volume.
fn parse(text: &str, volume: &str, time_ms: u64) -> Scraped {
    let mut io = VolumeIo { volume: volume.to_owned(), time_ms, ..VolumeIo::default() };
    let mut online = false;
    for line in text.lines() {
        let Some((name, rest)) = line.strip_prefix("ballast_volume_").and_then(|line| line.split_once('{')) else {
            continue;
        };
        let Some((labels, value)) = rest.rsplit_once("} ") else { continue };
        let Some(value) = value.parse::<f64>().ok().filter(|value| value.is_finite() && *value >= 0.0) else {
            continue;
        };
        // Label values are Kubernetes names here, which contain neither commas nor quotes.
        let has = |pair: &str| labels.split(',').any(|label| label == pair);
        match name {
            "state" => online |= value == 1.0 && has("state=\"online\""),
            "read_bytes_total" => io.read.bytes = Some(value as u64),
            "written_bytes_total" => io.write.bytes = Some(value as u64),
            "io_seconds_sum" | "io_seconds_count" if has("stage=\"total\"") => {
                let counters = match (has("kind=\"read\""), has("kind=\"write\"")) {
                    (true, _) => &mut io.read,
                    (_, true) => &mut io.write,
                    _ => continue,
                };
                if name == "io_seconds_sum" {
                    counters.seconds = value;
                } else {
                    counters.ops = value as u64;
                }
            }
            _ => {}
        }
    }
    (online, io)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;
    use crate::model::Counters;

    #[test]
    fn only_whole_reads_and_writes_count() {
        let text = r#"# TYPE ballast_volume_io_seconds histogram
ballast_volume_state{volume="v",state="online"} 1
ballast_volume_written_bytes_total{volume="v",pvc="data"} 8192
ballast_volume_io_seconds_sum{volume="v",kind="write",stage="total"} 0.25
ballast_volume_io_seconds_count{volume="v",kind="write",stage="total",pvc="data"} 2
ballast_volume_io_seconds_bucket{volume="v",kind="write",stage="total",le="+Inf"} 9
ballast_volume_io_seconds_count{volume="v",kind="write",stage="queue"} 9
ballast_volume_io_seconds_count{volume="v",kind="other",stage="total"} 9
ballast_volume_io_seconds_count{volume="v",kind="read",stage="total"} 7
"#;
        let (online, io) = parse(text, "v", 5);
        assert!(online);
        assert_eq!(io.write, Counters { ops: 2, seconds: 0.25, bytes: Some(8192) });
        assert_eq!(io.read, Counters { ops: 7, seconds: 0.0, bytes: None });
        assert!(!parse(&text.replace("online\"} 1", "online\"} 0"), "v", 5).0);
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

        #[test]
        fn any_value_gives_a_usable_sum(value in "NaN|inf|-?[0-9]{1,30}(e[0-9]{1,3})?|.{0,8}") {
            let text = format!("ballast_volume_io_seconds_sum{{kind=\"read\",stage=\"total\"}} {value}");
            let seconds = parse(&text, "v", 0).1.read.seconds;
            prop_assert!(seconds.is_finite() && seconds >= 0.0);
        }
    }
}
