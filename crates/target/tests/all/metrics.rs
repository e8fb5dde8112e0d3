//! Monitoring of a target process, over HTTP and through the control service.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use ballast_api::control::target_control_client::TargetControlClient;
use ballast_api::control::{LatencyRequest, Peer, TargetVolume};
use ballast_api::{PoolId, VolumeId};
use ballast_rpc::Endpoint;
use ballast_target::volume::serve::{TargetOptions, serve_target};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tonic::transport::Channel;

/// Each process has its own loopback address, so that no other takes the port after its release.
async fn listen() -> TcpListener {
    let [_, a, b, c] = std::process::id().to_be_bytes();
    TcpListener::bind(SocketAddr::from(([127, a | 0x80, b, c], 0))).await.unwrap()
}

/// An unused loopback address.
async fn free_address() -> SocketAddr {
    listen().await.local_addr().unwrap()
}

/// Starts a target with one volume whose replica is unreachable. Dropping the sender stops it.
async fn start(dir: &Path, metrics: SocketAddr) -> (Channel, VolumeId, oneshot::Sender<()>) {
    let id = VolumeId::random();
    let replica = Peer { pool: PoolId::random().to_bytes(), endpoint: format!("unix:{}/none", dir.display()) };
    let volume = TargetVolume {
        volume: id.to_bytes(),
        name: "demo".to_owned(),
        iqn: "iqn.2016-09.com.openebs.cstor:demo".to_owned(),
        blocks: 1024,
        replicas: vec![replica],
        read_only: false,
        closed: false,
    };
    let control = Endpoint::Unix(dir.join("control.sock"));
    let (stop, stopped) = oneshot::channel::<()>();
    let portal = "127.0.0.1:0".parse().unwrap();
    let options = TargetOptions {
        volumes: Some(vec![volume]),
        metrics: Some(metrics),
        ..TargetOptions::new(vec![portal], control.clone(), Box::pin(async move { _ = stopped.await }))
    };
    tokio::spawn(async move { serve_target(options).await.unwrap() });
    for _ in 0..200 {
        if let Ok(channel) = control.connect().await {
            return (channel, id, stop);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("the target did not start");
}

async fn connect(address: SocketAddr) -> TcpStream {
    for _ in 0..1000 {
        if let Ok(stream) = TcpStream::connect(address).await {
            return stream;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("cannot connect to {address}");
}

/// Sends a raw request and returns the whole response.
async fn send(address: SocketAddr, request: &str) -> String {
    let mut stream = connect(address).await;
    // The server may close the connection while a rejected request is still being sent.
    _ = stream.write_all(request.as_bytes()).await;
    let mut response = Vec::new();
    _ = stream.read_to_end(&mut response).await;
    String::from_utf8(response).unwrap()
}

async fn get(address: SocketAddr) -> String {
    send(address, "GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n").await
}

/// Parses a response into values by series. Panics if it is malformed.
fn parse(response: &str) -> HashMap<&str, f64> {
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.1 200") && head.contains("text/plain; version=0.0.4"), "{head}");
    let mut declared = Vec::new();
    let mut series = HashMap::new();
    for line in body.lines() {
        if let Some(comment) = line.strip_prefix("# ") {
            let [keyword, name, text] = comment.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
            if keyword == "TYPE" {
                assert!(["gauge", "counter", "histogram"].contains(&text) && !declared.contains(&name), "{line}");
                declared.push(name);
            }
            continue;
        }
        let (name, value) = line.rsplit_once(' ').unwrap();
        let family = name.split('{').next().unwrap();
        let base = ["_bucket", "_sum", "_count"].iter().find_map(|part| family.strip_suffix(part)).unwrap_or(family);
        assert!(declared.last().is_some_and(|last| *last == family || *last == base), "{line}");
        assert!(name.ends_with('}') && name.matches('"').count() % 2 == 0, "{line}");
        assert!(series.insert(name, value.parse().unwrap()).is_none(), "duplicate series: {line}");
    }
    series
}

#[tokio::test]
async fn metrics_are_well_formed_and_labelled_by_volume() {
    let dir = tempfile::tempdir().unwrap();
    let address = free_address().await;
    let (_channel, _, _stop) = start(dir.path(), address).await;
    let response = get(address).await;
    let series = parse(&response);
    assert_eq!(series["ballast_volume_state{volume=\"demo\",state=\"opening\"}"], 1.0);
    assert_eq!(series["ballast_volume_size_bytes{volume=\"demo\"}"], 4_194_304.0);
    assert_eq!(series["ballast_volume_sessions{volume=\"demo\"}"], 0.0);
    let counts = series.keys().filter(|name| name.starts_with("ballast_volume_io_seconds_count{"));
    assert_eq!(counts.count(), 15, "three kinds of five stages");
    let all = "ballast_volume_io_seconds_bucket{volume=\"demo\",kind=\"write\",stage=\"replicate\",le=\"+Inf\"}";
    assert_eq!(series[all], 0.0);
}

#[tokio::test]
async fn bad_requests_and_idle_sockets_do_not_block_scrapes() {
    let dir = tempfile::tempdir().unwrap();
    let address = free_address().await;
    let (_channel, _, _stop) = start(dir.path(), address).await;
    for (request, status) in [
        ("GET / HTTP/1.1\r\nHost: a\r\n\r\n".to_owned(), "404"),
        ("POST /metrics HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n".to_owned(), "405"),
        ("nonsense\r\n\r\n".to_owned(), "400"),
        (format!("GET /metrics HTTP/1.1\r\nA: {}\r\n\r\n", "x".repeat(20_000)), "431"),
    ] {
        let response = send(address, &request).await;
        // The response may be lost if the server closes the connection during the request.
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")) || (status == "431" && response.is_empty()),
            "{response}"
        );
    }
    let mut idle = Vec::new();
    for _ in 0..100 {
        idle.push(connect(address).await);
    }
    assert!(get(address).await.starts_with("HTTP/1.1 200"));
    assert_eq!(idle[0].read(&mut [0]).await.unwrap(), 0, "the oldest idle socket is closed");
}

#[tokio::test]
async fn metrics_port_in_use_is_retried_and_does_not_affect_volumes() {
    let dir = tempfile::tempdir().unwrap();
    let taken = listen().await;
    let address = taken.local_addr().unwrap();
    let (channel, id, _stop) = start(dir.path(), address).await;
    let mut control = TargetControlClient::new(channel);
    let mut latencies = async |volume: Vec<u8>| {
        let request = LatencyRequest { volume: volume.into() };
        control.latencies(request).await.map(tonic::Response::into_inner)
    };
    let report = latencies(Vec::new()).await.unwrap();
    let [volume] = &report.volumes[..] else { panic!("{report:?}") };
    assert_eq!((&*volume.name, volume.stages.len(), report.target.len()), ("demo", 15, 16));
    assert!(volume.stages.iter().all(|stage| stage.buckets.is_empty() && stage.sum_ns == 0));
    assert_eq!(latencies(id.to_bytes().to_vec()).await.unwrap(), report);
    assert!(latencies(VolumeId::random().to_bytes().to_vec()).await.unwrap().volumes.is_empty());
    assert_eq!(latencies(vec![1]).await.unwrap_err().code(), tonic::Code::InvalidArgument);
    drop(taken);
    assert!(parse(&get(address).await).len() > 15);
}
