//! A source group with its history, a repository, and standbys.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ballast_api::SnapshotId;
use ballast_api::control::RewindWindowRequest;
use ballast_backup::volume::{BLOCK, Changes, SnapshotInfo, Source, VolumeError};
use ballast_backup::{BackupInfo, CreateRequest, Location, Repository, Settings};
use ballast_backup_volume::PoolSource;
use ballast_client::{BlockDevice as _, RaftVolume};
use ballast_rpc::group_snapshot::{self, Member};
use ballast_standby::internal::{Control, ship_until};
use ballast_standby::{self as standby, Cause, FollowOptions, Origin, ShipOptions, Shipment, Status, Volume, now_ms};
use ballast_test_support::Rng;
use bytes::Bytes;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::site::{Image, Site, eventually};

pub(crate) const BLOCKS: u64 = 64;
/// In milliseconds.
pub(crate) const NEVER: u64 = 3_600_000;
/// Each site reaches the repository through its own link.
pub(crate) const LINKS: [&str; 2] = ["from-source", "from-standby"];

pub(crate) type Shipping = (Settings, Vec<Shipment>, ShipOptions);

/// Dropping it is a kill.
pub(crate) struct Process(pub(crate) JoinHandle<standby::Error>);

impl Drop for Process {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The group's content after a write, and the time from its start to its acknowledgement.
struct Version {
    images: Vec<Image>,
    during: Range<u64>,
}

/// A snapshot as a pool with a wrong clock describes it.
pub(crate) struct Misdated(pub(crate) PoolSource, pub(crate) SnapshotInfo);

impl Source for Misdated {
    fn info(&self) -> &SnapshotInfo {
        &self.1
    }

    async fn has_base(&self, base: &str) -> Result<bool, VolumeError> {
        self.0.has_base(base).await
    }

    async fn changes(&self, base: Option<&str>, from: u64) -> Result<Changes, VolumeError> {
        self.0.changes(base, from).await
    }

    async fn read(&self, ranges: &[Range<u64>]) -> Result<Bytes, VolumeError> {
        self.0.read(ranges).await
    }
}

pub(crate) struct World {
    pub(crate) here: Site,
    pub(crate) there: Site,
    pub(crate) sources: Vec<Volume>,
    pub(crate) targets: Vec<RaftVolume>,
    pub(crate) repository: Repository,
    history: Vec<Version>,
    shipper_problems: Arc<Mutex<Vec<Cause>>>,
    temp: TempDir,
}

pub(crate) fn settings(path: PathBuf) -> Settings {
    let mut settings = Settings::new(Location::parse(path.to_str().unwrap()).unwrap());
    // A deletion that meets a lock is repeated later.
    settings.lock_wait = Duration::from_millis(200);
    settings
}

pub(crate) fn origin(prefix: String) -> Origin {
    let mut origin = Origin::default();
    origin.prefix = prefix;
    origin
}

impl World {
    pub(crate) async fn new(members: usize) -> Self {
        Self::with_source_percent(members, 85).await
    }

    /// The source's pool is full at about 2 MiB for each percent.
    pub(crate) async fn with_source_percent(members: usize, percent: u8) -> Self {
        let temp = tempfile::tempdir().unwrap();
        // The standby's pool is full at about 25 MiB.
        let (here, there) =
            (Site::start(&temp.path().join("a"), percent).await, Site::start(&temp.path().join("b"), 12).await);
        let (mut sources, mut targets) = (Vec::new(), Vec::new());
        for index in 0..members {
            sources.push(here.create(BLOCKS).await);
            targets.push(here.target(&sources[index]).await);
        }
        let repository = Repository::open_or_init(&settings(temp.path().join("repository"))).await.unwrap();
        let history = vec![Version { images: vec![Image::new(); members], during: 0..0 }];
        let world = Self { here, there, sources, targets, repository, history, shipper_problems: Arc::default(), temp };
        LINKS.iter().for_each(|link| world.connect(link, true));
        world
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.temp.path().join(name)
    }

    /// During an outage, the link points to a file.
    pub(crate) fn connect(&self, link: &str, is_up: bool) {
        let to = if is_up { "repository" } else { "repository/repository.json" };
        std::os::unix::fs::symlink(to, self.path("new")).unwrap();
        std::fs::rename(self.path("new"), self.path(link)).unwrap();
    }

    /// The files two levels below a folder of the repository, oldest first.
    pub(crate) fn files(&self, folder: &str) -> Vec<PathBuf> {
        let list = |path: PathBuf| path.read_dir().into_iter().flatten().map(|entry| entry.unwrap().path());
        let mut files: Vec<PathBuf> = list(self.path("repository").join(folder)).flat_map(list).collect();
        files.sort_by_cached_key(|file| file.metadata().and_then(|it| it.modified()).ok());
        files
    }

    pub(crate) async fn set_window(&self, site: &Site, volumes: &[Volume]) {
        for volume in volumes {
            let volume = volume.id().to_bytes();
            let request = RewindWindowRequest { volume, window_s: 600, budget_bytes: 1 << 30, ..Default::default() };
            eventually(async || site.control().set_rewind_window(request.clone()).await.map_err(|it| it.to_string()))
                .await;
        }
    }

    /// Writes new data, or trims.
    pub(crate) async fn change(&mut self, member: usize, blocks: Range<u64>, is_trim: bool) {
        let mut images = self.history.last().unwrap().images.clone();
        let (offset, len, begun) = (blocks.start * BLOCK, (blocks.end - blocks.start) * BLOCK, now_ms());
        if is_trim {
            images[member].retain(|block, _| !blocks.contains(block));
            self.targets[member].unmap(offset, len).await.unwrap();
        } else {
            let data = Rng::new(self.history.len() as u64).bytes(len as usize);
            images[member].extend(blocks.zip(data.chunks(BLOCK as usize).map(crc32fast::hash)));
            self.targets[member].write(offset, data.into(), true).await.unwrap();
        }
        self.history.push(Version { images, during: begun..now_ms() });
        tokio::time::sleep(Duration::from_millis(2)).await;
    }

    pub(crate) async fn write(&mut self, blocks: Range<u64>) {
        for member in 0..self.sources.len() {
            self.change(member, blocks.clone(), false).await;
        }
    }

    pub(crate) async fn grow(&mut self, member: usize, blocks: u64) {
        self.here.grow(&self.sources[member], blocks).await;
        self.targets[member] = self.here.target(&self.sources[member]).await;
    }

    /// An ordinary backup of the group.
    pub(crate) async fn back_up(&self) -> Vec<BackupInfo> {
        let (members, instant) = eventually(async || {
            let name = SnapshotId::random().to_string();
            let member =
                |it: &Volume| Member::new(it.id(), self.here.pool.1.clone(), SnapshotId::random(), name.clone());
            let members: Vec<Member> = self.sources.iter().map(member).collect();
            group_snapshot::take(&members).await.map(|instant| (members, instant)).map_err(|error| error.to_string())
        })
        .await;
        let mut backups = Vec::new();
        for (index, member) in members.iter().enumerate() {
            let source = self.here.source(&self.sources[index], member.snapshot).await;
            let request = CreateRequest::new(format!("disk{index}.{instant}").parse().unwrap());
            let create = async || self.repository.create(&request, &source, &|_| {}).await.map_err(|it| it.to_string());
            backups.push(eventually(create).await.backup);
        }
        backups
    }

    /// Replaces a checkpoint with the one that a source with a wrong clock would have made.
    pub(crate) async fn misdate(&self, backup: &BackupInfo, skew_ms: i64) {
        let volume = self.sources.iter().find(|it| it.id().to_string() == backup.snapshot.volume_id).unwrap();
        let source = self.here.source(volume, backup.snapshot.snapshot_id.parse().unwrap()).await;
        let taken_ms = backup.snapshot.taken_ms.saturating_add_signed(skew_ms);
        let mut request = CreateRequest::new(backup.name.as_str().replace(".j", ".misdated.j").parse().unwrap());
        request.labels.clone_from(&backup.labels);
        let misdated = Misdated(source, SnapshotInfo { taken_ms, ..backup.snapshot.clone() });
        self.repository.create(&request, &misdated, &|_| {}).await.unwrap();
        until("the checkpoint is replaced", async || self.repository.expire(&backup.name).await.is_ok()).await;
    }

    pub(crate) async fn delete(&self, backup: &BackupInfo) {
        eventually(async || self.repository.delete(&backup.name, &|_| {}).await.map_err(|it| it.to_string())).await;
    }

    /// The times are in milliseconds.
    pub(crate) fn shipping(&self, interval: u64, checkpoint_interval: u64, history: u64) -> Shipping {
        let shipment = |(index, volume): (usize, &Volume)| Shipment::new(volume.clone(), format!("disk{index}."));
        let shipments: Vec<Shipment> = self.sources.iter().enumerate().map(shipment).collect();
        let (settings, mut options) = (settings(self.path(LINKS[0])), ShipOptions::new("test".into()));
        options.interval = Duration::from_millis(interval);
        options.checkpoint_interval = Some(Duration::from_millis(checkpoint_interval));
        options.history = Some(Duration::from_millis(history));
        (settings, shipments, options)
    }

    pub(crate) fn ship(&self, interval: u64, checkpoint_interval: u64, history: u64) -> Process {
        let (settings, shipments, options) = self.shipping(interval, checkpoint_interval, history);
        let problems = self.shipper_problems.clone();
        let report = move |report: &standby::Report| {
            report.problem.iter().for_each(|it| println!("shipper: {it:?}"));
            problems.lock().unwrap().extend(report.problem.iter().map(|problem| problem.cause));
        };
        Process(tokio::spawn(async move { standby::ship(&settings, &shipments, &options, &report).await }))
    }

    /// Waits until a shipper has reported this.
    pub(crate) async fn shipper_reports(&self, cause: Cause) {
        let seen = || self.shipper_problems.lock().unwrap().clone();
        eventually(async || if seen().contains(&cause) { Ok(()) } else { Err(format!("{:?}", seen())) }).await;
    }

    pub(crate) async fn standby(&self) -> Vec<Volume> {
        futures_util::future::join_all(self.sources.iter().map(|_| self.there.create(BLOCKS))).await
    }

    pub(crate) fn follow(&self, volumes: &[Volume], until_ms: Option<u64>) -> Process {
        let members = volumes.iter().cloned().zip((0..).map(|index| origin(format!("disk{index}.")))).collect();
        follow(settings(self.path(LINKS[1])), members, until_ms)
    }

    /// Also expands the volumes, as a control plane does.
    pub(crate) async fn status(&self, volumes: &[Volume]) -> Status {
        let status = standby::status(volumes).await.unwrap();
        for (volume, needed) in volumes.iter().zip(&status.needed_bytes) {
            if let Some(bytes) = needed {
                self.there.grow(volume, bytes / BLOCK).await;
            }
        }
        status
    }

    pub(crate) async fn wait(&self, volumes: &[Volume], is_done: impl Fn(&Status) -> bool) -> Status {
        eventually(async || {
            let status = self.status(volumes).await;
            if is_done(&status) { Ok(status) } else { Err(format!("at {}: {status:?}", now_ms())) }
        })
        .await
    }

    pub(crate) async fn reach(&self, volumes: &[Volume], instant_ms: u64) {
        self.wait(volumes, |status| status.newest_ms >= Some(instant_ms)).await;
    }

    pub(crate) async fn stall(&self, volumes: &[Volume], cause: Cause) -> Status {
        self.wait(volumes, |status| status.problem.as_ref().is_some_and(|problem| problem.cause == cause)).await
    }

    /// The number of the newest state of the source with this content.
    pub(crate) fn version_of(&self, images: &[Image]) -> Option<usize> {
        self.history.iter().rposition(|version| version.images == images)
    }

    pub(crate) fn last_version(&self) -> usize {
        self.history.len() - 1
    }

    /// When the last write began.
    pub(crate) fn last_write_ms(&self) -> u64 {
        self.history[self.last_version()].during.start
    }

    /// The images must have every write that was acknowledged before the instant, and none that began after it.
    pub(crate) fn check(&self, images: &[Image], instant_ms: u64) {
        let first = self.history.iter().rposition(|version| version.during.end < instant_ms).unwrap();
        let last = self.history.iter().rposition(|version| version.during.start <= instant_ms).unwrap();
        let found: Vec<usize> = (0..self.history.len()).filter(|at| self.history[*at].images == images).collect();
        assert!(found.iter().any(|at| (first..=last).contains(at)), "versions {found:?}, and not {first} to {last}");
    }

    /// What a drill would show, and its instant.
    pub(crate) async fn shown(&self, volumes: &[Volume]) -> (Vec<Image>, u64) {
        let held = eventually(async || standby::hold(volumes).await.map_err(|error| error.to_string())).await;
        let mut images = Vec::new();
        for (volume, snapshot) in volumes.iter().zip(held.snapshots) {
            images.push(self.there.image(volume, snapshot).await);
        }
        standby::release(volumes).await.unwrap();
        (images, held.instant_ms)
    }

    /// Returns the instant.
    pub(crate) async fn drill(&self, volumes: &[Volume]) -> u64 {
        let (images, instant_ms) = self.shown(volumes).await;
        self.check(&images, instant_ms);
        instant_ms
    }

    /// Returns the instant. A follower that still runs can make an attempt fail.
    pub(crate) async fn promote(&self, volumes: &[Volume], until_ms: Option<u64>) -> u64 {
        let promoted =
            eventually(async || standby::promote(volumes, until_ms).await.map_err(|it| it.to_string())).await;
        assert_eq!(standby::promote(volumes, None).await.unwrap(), promoted);
        let mut images = Vec::new();
        for volume in volumes {
            self.there.target(volume).await;
            images.push(self.there.live_image(volume).await);
        }
        self.check(&images, promoted.instant_ms);
        promoted.instant_ms
    }
}

pub(crate) fn follow(settings: Settings, members: Vec<(Volume, Origin)>, until_ms: Option<u64>) -> Process {
    follow_every(20, settings, members, until_ms)
}

pub(crate) fn follow_every(
    poll_ms: u64,
    settings: Settings,
    members: Vec<(Volume, Origin)>,
    until_ms: Option<u64>,
) -> Process {
    let mut options = FollowOptions::default();
    options.until_ms = until_ms;
    options.poll = Duration::from_millis(poll_ms);
    Process(tokio::spawn(async move { standby::follow(&settings, members, &options).await }))
}

/// Runs a shipper that is asked to stop at once, and returns its checkpoint.
pub(crate) async fn ship_once(world: &World) -> Result<BackupInfo, standby::Error> {
    let (settings, shipments, options) = world.shipping(NEVER, NEVER, NEVER);
    Box::pin(ship_until(&settings, &shipments, &options, &|_| {}, watch::channel(Control::new(true, false)).1)).await?;
    Ok(checkpoints(world).await.pop().unwrap())
}

/// Oldest first.
pub(crate) async fn checkpoints(world: &World) -> Vec<BackupInfo> {
    world.repository.list().await.unwrap().backups
}

pub(crate) async fn until(what: &str, mut is_true: impl AsyncFnMut() -> bool) {
    eventually(async || if is_true().await { Ok(()) } else { Err(format!("not true: {what}")) }).await;
}

pub(crate) fn flip(path: &Path) {
    let mut bytes = std::fs::read(path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(path, bytes).unwrap();
}
