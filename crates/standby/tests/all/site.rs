//! One pool, and its volumes.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use ballast_api::control::pool_control_client::PoolControlClient;
use ballast_api::control::snapshot_request::Action;
use ballast_api::control::{CreateReplicaRequest, Empty, FormGroupRequest, GrowVolumeRequest, Member, SnapshotRequest};
use ballast_api::{BlockCount, Epoch, PoolId, SnapshotId, TargetId, VolumeId};
use ballast_backup::volume::{BLOCK, Change, Source as _};
use ballast_backup_volume::{PoolSource, Selector};
use ballast_client::{BlockDevice as _, RaftVolume, VolumeOptions};
use ballast_pool::{DeviceConfig, OpenOptions, Pool, PoolConfig};
use ballast_replica::{ServeOptions, serve};
use ballast_rpc::Endpoint;
use ballast_standby::Volume;
use tonic::transport::Channel;

/// The CRC of each block that has data.
pub(crate) type Image = BTreeMap<u64, u32>;

/// Polls for up to two minutes.
pub(crate) async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Result<T, String>) -> T {
    for _ in 0..4000 {
        if let Ok(value) = attempt().await {
            return value;
        }
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
    attempt().await.unwrap()
}

pub(crate) struct Site {
    pub(crate) pool: (PoolId, Endpoint),
    pub(crate) channel: Channel,
}

impl Site {
    pub(crate) async fn start(path: &Path, read_only_percent: u8) -> Self {
        let devices = vec![DeviceConfig { path: path.to_owned(), size: Some(256 << 20) }];
        Pool::create(&PoolConfig { name: "test".into(), devices, journal_bytes: Some(4 << 20), ..Default::default() })
            .unwrap();
        Self::open(path, read_only_percent).await
    }

    pub(crate) async fn open(path: &Path, read_only_percent: u8) -> Self {
        let pool = Pool::open(&[path.to_owned()], OpenOptions { read_only_percent, ..Default::default() }).unwrap();
        let own = (pool.id(), Endpoint::Unix(path.with_extension("sock")));
        let (name, peers, shutdown) = ("test".to_owned(), vec![own.clone()], Box::pin(std::future::pending()));
        tokio::spawn(serve(ServeOptions { pool, name, listen: own.1.clone(), peers, shutdown }));
        let channel = eventually(async || own.1.connect().await.map_err(|error| error.to_string())).await;
        Self { pool: own, channel }
    }

    pub(crate) fn control(&self) -> PoolControlClient<Channel> {
        PoolControlClient::new(self.channel.clone())
    }

    pub(crate) async fn create(&self, blocks: u64) -> Volume {
        let (id, members) = (VolumeId::random(), vec![Member { replica: 1, pool: self.pool.0.to_bytes() }]);
        let (volume, name) = (id.to_bytes(), id.to_string());
        let form = FormGroupRequest { volume: volume.clone(), members: members.clone(), ..Default::default() };
        let create = CreateReplicaRequest { volume, name, blocks, replica: 1, members, ..Default::default() };
        self.control().create_replica(create).await.unwrap();
        self.control().form_group(form).await.unwrap();
        Volume::new(id, vec![self.pool.clone()])
    }

    /// Takes the volume over, as a target does.
    pub(crate) async fn target(&self, volume: &Volume) -> RaftVolume {
        let target = RaftVolume::open(VolumeOptions {
            volume: volume.id(),
            name: "disk".into(),
            blocks: BlockCount(0),
            target: TargetId::random(),
            replicas: vec![self.pool.clone()],
            io_wait: Duration::from_secs(100),
            read_only: false,
            heard: Epoch(0),
            portal: String::new(),
        });
        assert_eq!(target.load_state().await.unwrap(), "", "a target could not serve the volume");
        target
    }

    pub(crate) async fn grow(&self, volume: &Volume, blocks: u64) {
        let request = GrowVolumeRequest { volume: volume.id().to_bytes(), blocks, ..Default::default() };
        self.control().grow_volume(request).await.unwrap();
    }

    pub(crate) async fn snapshot(&self, volume: &Volume) -> SnapshotId {
        let id = SnapshotId::random();
        self.control().change_snapshot(request(volume, Action::Take, id)).await.unwrap();
        id
    }

    pub(crate) async fn snapshot_names(&self, volume: &Volume) -> Vec<String> {
        let replicas = self.control().status(Empty {}).await.unwrap().into_inner().replicas;
        let own = replicas.into_iter().find(|replica| replica.volume == volume.id().to_bytes()).unwrap();
        own.snapshots.into_iter().map(|snapshot| snapshot.name).collect()
    }

    pub(crate) async fn source(&self, volume: &Volume, snapshot: SnapshotId) -> PoolSource {
        PoolSource::open(volume.id(), Selector::Id(snapshot), vec![self.pool.1.clone()]).await.unwrap()
    }

    pub(crate) async fn image(&self, volume: &Volume, snapshot: SnapshotId) -> Image {
        let (source, mut image, mut at) = (self.source(volume, snapshot).await, Image::new(), 0);
        while at < source.info().size {
            let page = source.changes(None, at).await.unwrap();
            for Change::Data(range) | Change::Hole(range) in page.changes {
                for offset in range.step_by(BLOCK as usize) {
                    let block = source.read(std::slice::from_ref(&(offset..offset + BLOCK))).await.unwrap();
                    image.insert(offset / BLOCK, crc32fast::hash(&block));
                }
            }
            at = page.end;
        }
        image
    }

    /// The present content, without a takeover.
    pub(crate) async fn live_image(&self, volume: &Volume) -> Image {
        let snapshot = self.snapshot(volume).await;
        let image = self.image(volume, snapshot).await;
        self.control().change_snapshot(request(volume, Action::Delete, snapshot)).await.unwrap();
        image
    }
}

pub(crate) fn request(volume: &Volume, action: Action, id: SnapshotId) -> SnapshotRequest {
    let (volume, snapshot) = (volume.id().to_bytes(), id.to_bytes());
    SnapshotRequest { volume, action: action.into(), snapshot, name: id.to_string(), ..Default::default() }
}
