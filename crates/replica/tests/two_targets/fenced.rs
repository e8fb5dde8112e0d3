//! The behaviour of a target that has lost its volume.

use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use ballast_api::{BlockCount, TargetId};
use ballast_target::volume::{RaftVolume, VolumeOptions, VolumeState};
use ballast_target::{BlockDevice, DeviceError};

use super::net::{Fault, Net, POOLS};
use crate::support::{Group, VOLUME_BLOCKS};

/// Far longer than any awaited event takes.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a target on its own thread. Reports when it is open and when it is fenced, and then reports
/// "awake" repeatedly until `stop` is disconnected.
fn run_target(options: VolumeOptions, events: Sender<&'static str>, stop: Receiver<()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let volume = RaftVolume::open(options);
        volume.load_state().await.unwrap();
        _ = events.send("open");
        while volume.stats().state != VolumeState::Fenced {
            assert!(matches!(volume.read(0, 4096).await, Ok(_) | Err(DeviceError::Fenced)));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        _ = events.send("fenced");
        while stop.try_recv() != Err(mpsc::TryRecvError::Disconnected) {
            _ = events.send("awake");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fenced_target_does_not_spin_when_its_connection_ends() {
    let mut group = Group::new(POOLS).await;
    let net = Net::around(&mut group).await;
    let options = VolumeOptions {
        volume: group.volume,
        name: "fenced".to_owned(),
        blocks: BlockCount(VOLUME_BLOCKS),
        target: TargetId::random(),
        replicas: net.endpoints_for_host(0),
        io_wait: TIMEOUT,
        read_only: false,
        heard: ballast_api::Epoch(0),
        portal: String::new(),
    };
    let (events, received) = mpsc::channel();
    let (keep_running, stop) = mpsc::channel();
    let thread = std::thread::spawn(move || run_target(options, events, stop));
    let next_event = move || received.recv_timeout(TIMEOUT);
    assert_eq!(next_event(), Ok("open"));
    let (_, newer) = group.open(TargetId::random(), true).await;
    assert_eq!(next_event(), Ok("fenced"));
    (0..POOLS).for_each(|pool| net.inject_at_host(0, pool, Fault::Cut));
    // The target sees the broken connection long before the last iteration, and its thread must
    // still run other tasks.
    for _ in 0..200 {
        assert_eq!(next_event(), Ok("awake"), "the fenced target monopolizes its thread");
    }
    drop(keep_running);
    thread.join().unwrap();
    drop(newer);
    group.stop().await;
}
