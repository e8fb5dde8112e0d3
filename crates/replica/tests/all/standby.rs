//! An active and a standby target of one volume. The standby redirects initiators, and takes over
//! on failure.

use std::net::SocketAddr;
use std::time::Duration;

use ballast_api::TargetId;
use ballast_api::attachment::ReplaceRequest;
use ballast_api::attachment::target_attachments_client::TargetAttachmentsClient;
use ballast_api::control::target_control_client::TargetControlClient;
use ballast_api::control::{Empty, Peer, TargetVolume, TargetVolumeStatus};
use ballast_api::replica as wire;
use ballast_api::replica::failure::Code;
use ballast_api::replica::volume_request::Op;
use ballast_rpc::Endpoint;
use ballast_target::iscsi::digest::Digests;
use ballast_target::iscsi::framing::WirePdu;
use ballast_target::iscsi::pdu::{BHS_LEN, LoginRequest, LoginResponse, OutPdu, data_len};
use ballast_target::iscsi::text;
use ballast_target::volume::serve::{TargetOptions, serve_target};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

use crate::support::{Client, Group, VOLUME_BLOCKS};

const IQN: &str = "iqn.2016-09.com.openebs.cstor:demo";
/// Far longer than the few seconds that any awaited event takes.
const TIMEOUT: Duration = Duration::from_secs(60);

struct Target {
    portal: SocketAddr,
    control: Endpoint,
    stop: oneshot::Sender<()>,
    task: tokio::task::JoinHandle<()>,
}

impl Target {
    async fn start(group: &Group, name: &str) -> Self {
        // Bind briefly to find a free port, because the target needs its portal address before it
        // listens.
        let portal = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let control = Endpoint::Unix(group.dir.path().join(format!("{name}.sock")));
        let peer = |node: &crate::support::Node| Peer { pool: node.id.to_bytes(), endpoint: node.endpoint.to_string() };
        let volume = TargetVolume {
            volume: group.volume.to_bytes(),
            name: String::from("demo"),
            iqn: IQN.to_owned(),
            blocks: VOLUME_BLOCKS,
            replicas: group.nodes.iter().map(peer).collect(),
            read_only: false,
            closed: false,
        };
        let (stop, stopped) = oneshot::channel::<()>();
        let options = TargetOptions {
            volumes: Some(vec![volume]),
            standby: Some(portal),
            ..TargetOptions::new(vec![portal], control.clone(), Box::pin(async move { _ = stopped.await }))
        };
        let task = tokio::spawn(async move { serve_target(options).await.unwrap() });
        Self { portal, control, stop, task }
    }

    async fn status(&self) -> Option<TargetVolumeStatus> {
        let channel = self.control.connect().await.ok()?;
        let status = TargetControlClient::new(channel).status(Empty {}).await.ok()?.into_inner();
        status.volumes.into_iter().next()
    }

    async fn wait(&self, state: &str) -> TargetVolumeStatus {
        let reached = async {
            loop {
                if let Some(status) = self.status().await.filter(|status| status.state == state) {
                    return status;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let reached = tokio::time::timeout(TIMEOUT, reached).await;
        match reached {
            Ok(status) => status,
            Err(_) => panic!("not {state}: {:?}", self.status().await),
        }
    }

    /// Logs in, and returns the status and the text keys of the response.
    async fn log_in(&self) -> (u16, Vec<(String, String)>) {
        let mut data = Vec::new();
        for (key, value) in [("InitiatorName", "iqn.2026-01.test:a"), ("SessionType", "Normal"), ("TargetName", IQN)] {
            text::put(&mut data, key, value);
        }
        let request = LoginRequest {
            transit: true,
            more: false,
            csg: 1,
            nsg: 3,
            version_max: 0,
            version_min: 0,
            isid: [0x80, 0, 0, 0, 0, 1],
            tsih: 0,
            itt: 1,
            cid: 0,
            cmd_sn: 1,
            exp_stat_sn: 0,
        };
        let pdu = WirePdu::new(OutPdu::new(request.encode(), data.into()), Digests::default());
        let mut stream = TcpStream::connect(self.portal).await.unwrap();
        stream.write_all(&pdu.pieces().concat()).await.unwrap();
        let mut response = [0; BHS_LEN];
        stream.read_exact(&mut response).await.unwrap();
        let mut keys = vec![0; data_len(&response)];
        stream.read_exact(&mut keys).await.unwrap();
        (LoginResponse::decode(&response).status, text::parse(&keys).unwrap())
    }

    async fn stop(self) {
        self.stop.send(()).unwrap();
        self.task.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_target_redirects_initiators_and_takes_over() {
    let group = Group::new(3).await;
    let first = Target::start(&group, "first").await;
    let epoch = first.wait("online").await.epoch;
    let second = Target::start(&group, "second").await;
    second.wait("standby").await;

    // The standby cannot redirect until it has the active target's address.
    let redirected = async {
        loop {
            match second.log_in().await {
                (0x0301, _) => tokio::time::sleep(Duration::from_millis(50)).await,
                response => break response,
            }
        }
    };
    let (status, keys) = tokio::time::timeout(TIMEOUT, redirected).await.unwrap();
    assert_eq!((status, &keys[..]), (0x0101, &[(String::from("TargetAddress"), first.portal.to_string())][..]));
    assert_eq!(first.log_in().await.0, 0);
    let states = [&first, &second].map(async |target| target.status().await.unwrap().state);
    assert_eq!(futures_util::future::join_all(states).await, ["online", "standby"], "the logins caused no takeover");

    first.stop().await;
    assert!(second.wait("online").await.epoch > epoch);
    assert_eq!(second.log_in().await.0, 0);

    // A restarted target becomes the standby.
    let first = Target::start(&group, "first-again").await;
    first.wait("standby").await;
    // A third target takes over unconditionally. When it disconnects, one of the two takes the
    // volume back.
    let (_, third) = group.open(TargetId::random(), true).await;
    second.wait("standby").await;
    drop(third);
    let recovered = async {
        loop {
            let states = [first.status().await.unwrap().state, second.status().await.unwrap().state];
            if states.iter().any(|state| state == "online") {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, recovered).await.expect("a target serves the volume again");
    first.stop().await;
    second.stop().await;
    group.stop().await;
}

#[tokio::test]
async fn a_delayed_takeover_request_is_refused() {
    let group = Group::new(3).await;
    let (leader, first) = group.open(TargetId::random(), true).await;
    let (_, mut newer) = group.open(TargetId::random(), true).await;
    // A request from a target that has seen only the epoch `known_epoch`.
    let open = |known_epoch: u64| wire::Open {
        volume: group.volume.to_bytes(),
        target: TargetId::random().to_bytes(),
        take_over: true,
        heard_epoch: Some(known_epoch),
        portal: String::new(),
    };
    let mut late = Client::connect(&group.nodes[leader].endpoint).await.unwrap();
    assert_eq!(late.call(Op::Open(open(first.epoch))).await.unwrap_err(), Some(Code::Superseded));
    newer.write(1, crate::support::block(1, 1)).await.expect("the newer target still owns the volume");
    // A request with the newest epoch succeeds, on the same stream.
    assert!(late.call(Op::Open(open(newer.epoch))).await.is_ok());
    assert_eq!(newer.write(1, crate::support::block(1, 2)).await, Err(Some(Code::Fenced)));
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attachments_survive_a_failover_and_a_late_request_cannot_undo_them() {
    let group = Group::new(3).await;
    let replace = async |target: &Target, version, user: &str| {
        let mut client = TargetAttachmentsClient::new(target.control.connect().await.unwrap());
        let request = ReplaceRequest { volume: group.volume.to_bytes(), version, users: vec![user.to_owned()] };
        client.replace(request).await.map(|response| response.into_inner().secrets).map_err(|status| status.code())
    };
    let first = Target::start(&group, "first").await;
    first.wait("online").await;
    replace(&first, 0, "old").await.unwrap();
    let secrets = replace(&first, 1, "new").await.unwrap();
    let second = Target::start(&group, "second").await;
    second.wait("standby").await;
    assert_eq!(replace(&second, 2, "old").await, Err(tonic::Code::Unavailable));

    first.stop().await;
    second.wait("online").await;
    assert_eq!(second.log_in().await.0, 0x0201, "a login without CHAP");
    assert_eq!(replace(&second, 0, "old").await, Err(tonic::Code::Aborted));
    assert_eq!(replace(&second, 2, "new").await, Ok(secrets));
    second.stop().await;
    group.stop().await;
}
