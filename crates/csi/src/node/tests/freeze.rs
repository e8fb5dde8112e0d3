//! The node's side of a freeze, against a simulated API server.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::k8s::CStorVolume;
use ballast_api::k8s::records::Record as _;
use ballast_apisim::ApiSim;
use kube::{Api, ResourceExt as _};
use tokio::task::JoinSet;

use super::*;
use crate::freeze::{LIMIT, NODE_LABEL, Progress, Reply, Request, Step, node_label};
use crate::node::freezer::Freezer;
use crate::node::runner::Runner;
use crate::node::volume::freeze;

const NS: &str = "openebs";

struct Plugin {
    sim: ApiSim,
    fake: Arc<Fake>,
    task: JoinSet<std::convert::Infallible>,
}

impl Plugin {
    fn start(rig: Rig) -> Self {
        let sim = ApiSim::new(1);
        sim.namespace(NS).unwrap();
        let mut volume = CStorVolume::new("pvc-1", Default::default());
        volume.metadata.namespace = Some(NS.into());
        sim.insert(&volume).unwrap();
        let mut plugin = Self { sim, fake: Arc::new(rig.fake), task: JoinSet::new() };
        plugin.restart();
        plugin
    }

    fn restart(&mut self) {
        let runner = Arc::new(Runner::new(self.fake.clone(), self.fake.clone()));
        self.task = JoinSet::new();
        self.task.spawn(Freezer::new(Api::namespaced(self.sim.client("node"), NS), runner).run("a"));
    }

    /// Sets or removes the request, and returns the reply and whether the file system is frozen.
    async fn request(&self, step: Option<Step>) -> (Option<Progress>, bool) {
        let edit = |volume: &mut CStorVolume| match step {
            Some(step) => {
                Request { token: "t".into(), step }.write(volume);
                volume.labels_mut().insert(NODE_LABEL.into(), node_label("a"));
            }
            None => _ = (volume.annotations_mut().remove(Request::KEY), volume.labels_mut().remove(NODE_LABEL)),
        };
        self.sim.edit(NS, "pvc-1", edit).unwrap();
        self.after(Duration::from_secs(1)).await
    }

    /// The paused clock does not advance while a blocking task runs.
    async fn after(&self, time: Duration) -> (Option<Progress>, bool) {
        tokio::time::sleep(time).await;
        let reply = Reply::read(&self.sim.get::<CStorVolume>(NS, "pvc-1").unwrap()).unwrap();
        (reply.map(|reply| reply.progress), Arc::strong_count(&self.fake.world().freezes) > 1)
    }

    async fn frozen(rig: Rig) -> Self {
        let plugin = Self::start(rig);
        assert_eq!(plugin.request(Some(Step::Prepare)).await, (Some(Progress::Ready), false));
        assert_eq!(plugin.request(Some(Step::Freeze)).await, (Some(Progress::Frozen), true));
        plugin
    }
}

#[tokio::test(start_paused = true)]
async fn the_thaw_is_confirmed_only_if_the_freeze_lasted() {
    let plugin = Plugin::frozen(Rig::published(EXT4)).await;
    assert_eq!(plugin.request(None).await, (Some(Progress::Thawed), false));

    let rig = Rig::published(EXT4);
    rig.world().failing = "thaw";
    assert_eq!(Plugin::frozen(rig).await.request(None).await, (Some(Progress::Failed("lapsed".into())), false));
}

#[tokio::test(start_paused = true)]
async fn the_file_system_thaws_without_the_controller_or_the_api_server() {
    let plugin = Plugin::frozen(Rig::published(XFS)).await;
    assert!(matches!(plugin.after(LIMIT).await, (Some(Progress::Failed(_)), false)));
    assert!(matches!(plugin.request(None).await, (Some(Progress::Failed(_)), false)));
    assert_eq!(plugin.fake.world().count("freeze"), 1);

    let plugin = Plugin::frozen(Rig::published(XFS)).await;
    plugin.sim.fault(ballast_apisim::Fault::every(1).delay(100 * LIMIT));
    assert_eq!(plugin.after(LIMIT).await, (Some(Progress::Frozen), false));
}

#[tokio::test(start_paused = true)]
async fn a_restarted_plugin_neither_freezes_again_nor_confirms() {
    let mut plugin = Plugin::frozen(Rig::published(EXT4)).await;
    plugin.restart();
    assert_eq!(plugin.after(Duration::from_secs(1)).await, (Some(Progress::Frozen), false));
    assert_eq!(plugin.request(None).await, (Some(Progress::Frozen), false));
}

#[tokio::test(start_paused = true)]
async fn each_member_of_a_group_gets_a_reply() {
    let plugin = Plugin::frozen(Rig::published(EXT4)).await;
    let mut other = CStorVolume::new("pvc-2", Default::default());
    other.metadata.namespace = Some(NS.into());
    other.labels_mut().insert(NODE_LABEL.into(), node_label("a"));
    Request { token: "t".into(), step: Step::Prepare }.write(&mut other);
    plugin.sim.insert(&other).unwrap();
    plugin.after(Duration::from_secs(1)).await;
    let reply = Reply::read(&plugin.sim.get::<CStorVolume>(NS, "pvc-2").unwrap()).unwrap();
    assert_eq!(reply.map(|reply| reply.progress), Some(Progress::Ready));
}

#[test]
fn only_a_writable_file_system_is_frozen_and_a_late_mount_is_noticed() {
    let raw = Rig::published(BLOCK);
    assert!(freeze::freeze(&raw.fake, &raw.request.volume).unwrap().is_none());
    freeze::thaw(&raw.fake, &raw.request.volume, None).unwrap();

    let rig = Rig::new(EXT4);
    assert!(freeze::freeze(&rig.fake, &rig.request.volume).unwrap().is_none());
    rig.stage().unwrap();
    freeze::thaw(&rig.fake, &rig.request.volume, None).unwrap_err();
    rig.world().session().logged_in = false;
    assert!(freeze::freeze(&rig.fake, &rig.request.volume).is_err());
    assert_eq!(rig.world().count("freeze"), 0);
}
