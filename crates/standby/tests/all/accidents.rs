//! The model of the five rules. Each seed is a series of shipper runs and accidents: damage, wrong clocks, copied and
//! recreated sources, changing groups and full pools. `STANDBY_FIRST` and `STANDBY_SEEDS` select other seeds.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;

use ballast_backup::volume::{BLOCK, Sink, VolumeError};
use ballast_backup::{BackupInfo, Repository, Settings};
use ballast_client::BlockDevice as _;
use ballast_standby::internal::{Control, has_diverged, newer_state, ship_until};
use ballast_standby::{self as standby, Catalog, Cause, Report, Volume};
use ballast_test_support::Rng;
use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::model::each_seed;
use crate::site::{Image, Site};
use crate::world::{BLOCKS, LINKS, NEVER, World, checkpoints, flip, origin, settings, until};

const EPISODES: u32 = 6;
const EXPIRY_LIMIT: Duration = Duration::from_secs(2);
/// Manifests, catalogs and segments without data, for each volume and run of the shipper.
const OVERHEAD: u64 = 24 << 10;
/// The source's pool is full at about 9 MiB, and a volume of this size fits once.
const POOL_PERCENT: u8 = 4;
const LARGE_BLOCKS: u64 = 6 * 256;

#[derive(Default)]
struct Restored(Mutex<Image>);

impl Sink for Restored {
    async fn write(&self, offset: u64, data: Bytes) -> Result<(), VolumeError> {
        self.0.lock().unwrap().extend((offset / BLOCK..).zip(data.chunks(BLOCK as usize).map(crc32fast::hash)));
        Ok(())
    }

    async fn finish(&self) -> Result<(), VolumeError> {
        Ok(())
    }
}

struct Model {
    world: World,
    rng: Rng,
    standby: Vec<Volume>,
    /// All runs of the shipper share these, and so their counters.
    settings: Settings,
    /// What rule 5 lets them upload in all.
    allowance: u64,
    /// The version that the standby has shown last.
    shown: usize,
    /// What may keep the standby from the newest version.
    excuses: Vec<Cause>,
}

impl Model {
    fn members(&self) -> u64 {
        self.world.sources.len() as u64
    }

    async fn change(&mut self) {
        let (member, start) = (self.rng.index(self.world.sources.len()), self.rng.below(BLOCKS));
        let blocks = start..BLOCKS.min(start + 1 + self.rng.below(6));
        self.allowance += 3 * (blocks.end - blocks.start) * BLOCK;
        self.world.change(member, blocks, false).await;
    }

    /// Returns the new checkpoints.
    async fn ship_once(&mut self) -> Vec<BackupInfo> {
        let ((_, shipments, options), before) =
            (self.world.shipping(NEVER, NEVER, NEVER), checkpoints(&self.world).await);
        let control = watch::channel(Control::new(true, false)).1;
        Box::pin(ship_until(&self.settings, &shipments, &options, &|_| {}, control)).await.unwrap();
        self.allowance += self.members() * OVERHEAD;
        let mut new = checkpoints(&self.world).await;
        new.retain(|backup| before.iter().all(|old| old.name != backup.name));
        new
    }

    /// A run that keeps no history, beside some writes. It may become idle. It is stopped when its expiry has ended
    /// or has taken `expiry_limit`, and is killed at once without a limit.
    async fn ship(&mut self, expiry_limit: Option<Duration>, becomes_idle: bool) {
        let (_, shipments, mut options) = self.world.shipping(15, NEVER, 0);
        if becomes_idle {
            options.idle_after = Duration::from_millis(150);
        }
        let (control, controlled) = watch::channel(Control::default());
        let ((reporter, mut reports), settings) = (watch::channel(Report::default()), self.settings.clone());
        let shipper = tokio::spawn(async move {
            ship_until(&settings, &shipments, &options, &|report| _ = reporter.send_replace(report.clone()), controlled)
                .await
        });
        let has_started = reports.wait_for(|report| report.instant_ms.is_some());
        tokio::time::timeout(Duration::from_secs(100), has_started)
            .await
            .expect("rule 2: the source is refused")
            .unwrap();
        for _ in 0..self.rng.below(3) {
            self.change().await;
        }
        let deadline = Instant::now() + expiry_limit.unwrap_or_default();
        while Instant::now() < deadline && reports.borrow().problem.is_none() && !self.has_expired_all().await {
            sleep(Duration::from_millis(50)).await;
        }
        if becomes_idle {
            self.check_idle(&mut reports).await;
        }
        self.allowance += self.members() * OVERHEAD;
        if expiry_limit.is_none() {
            shipper.abort();
            _ = shipper.await;
            // The next run repeats what was interrupted.
            self.allowance += 12 * BLOCK;
            self.ship_once().await;
        } else {
            control.send_replace(Control::new(true, false));
            shipper.await.unwrap().unwrap();
        }
    }

    async fn has_expired_all(&self) -> bool {
        let is_unlocked = self.world.path("repository/locks").read_dir().is_ok_and(|mut locks| locks.next().is_none());
        is_unlocked && self.world.repository.names().await.unwrap().len() as u64 <= 2 * self.members()
    }

    /// Rule 5. By the source's own instants, so that a busy machine cannot fail it.
    async fn check_idle(&self, reports: &mut watch::Receiver<Report>) {
        let (written_ms, mut instants) = (standby::now_ms(), Vec::new());
        let mut next_after =
            async |ms| reports.wait_for(|it| it.instant_ms > Some(ms)).await.unwrap().instant_ms.unwrap();
        let shipped_ms = next_after(written_ms).await;
        instants.push(next_after(shipped_ms.max(standby::now_ms()) + 150).await);
        for _ in 0..4 {
            instants.push(next_after(instants[instants.len() - 1]).await);
        }
        // A slow capture shortens the next pause, but not three of them.
        assert!(instants[4] - instants[0] >= 3 * 120, "rule 5: an idle source has uploaded at {instants:?}");
    }

    async fn damage(&mut self) {
        let before = self.world.files("data");
        self.change().await;
        self.ship_once().await;
        flip(&self.world.files("data").into_iter().rfind(|pack| !before.contains(pack)).unwrap());
        self.excuses.push(Cause::Damaged);
        self.allow_full_uploads(2);
    }

    fn allow_full_uploads(&mut self, count: u64) {
        self.allowance += count * self.members() * BLOCKS * BLOCK;
    }

    async fn misdate(&mut self) {
        self.change().await;
        let skew_ms = [-3_600_000, 60_000, 3_600_000][self.rng.index(3)];
        for backup in self.ship_once().await {
            self.world.misdate(&backup, skew_ms).await;
        }
        self.excuses.push(Cause::Clock);
        self.allow_full_uploads(2);
    }

    /// Rule 2: a copy of the source's machine, which has gone its own way, does not replace the source's uploads.
    async fn copy_source(&mut self) {
        self.ship_once().await;
        let (disk, copy) = (self.world.path("a"), self.world.path(&format!("copy{}", self.world.last_version())));
        let modified = || disk.metadata().unwrap().modified().unwrap();
        until("the pool is copied at one instant", async || {
            let before = modified();
            sleep(Duration::from_millis(20)).await;
            Command::new("cp").arg("--sparse=always").args([&disk, &copy]).status().unwrap().success()
                && modified() == before
        })
        .await;
        self.change().await;
        self.ship_once().await;
        let (site, (settings, mut shipments, options)) =
            (Site::open(&copy, 85).await, self.world.shipping(NEVER, NEVER, 0));
        for shipment in &mut shipments {
            shipment.volume = Volume::new(shipment.volume.id(), vec![site.pool.clone()]);
        }
        site.target(&shipments[0].volume).await.write(0, vec![9; BLOCK as usize].into(), true).await.unwrap();
        let is_outdated =
            async |shipment| has_diverged(&self.world.repository, shipment, &options.stream).await.unwrap();
        assert!(is_outdated(shipments[0].clone()).await, "rule 2: a copy may be backed up");
        assert!(!is_outdated(self.world.shipping(NEVER, NEVER, 0).1.remove(0)).await, "the source counts as a copy");
        let control = watch::channel(Control::new(true, false)).1;
        let refusal = Box::pin(ship_until(&settings, &shipments, &options, &|_| {}, control)).await.err();
        assert_eq!(refusal.map(|error| error.cause()), Some(Cause::Ambiguous), "rule 2: a copy has uploaded");
    }

    /// Rule 1. A restore records damage, which would help the shipper, so this reads a copy.
    async fn check_restorable(&self) {
        let copy = self.world.path("checked");
        // The last request of an interrupted expiry may still be renaming or deleting a file.
        until("the repository is copied", async || {
            _ = std::fs::remove_dir_all(&copy);
            Command::new("cp").arg("-rl").args([&self.world.path("repository"), &copy]).status().unwrap().success()
        })
        .await;
        _ = std::fs::remove_dir_all(copy.join("locks"));
        let repository = Repository::open(&settings(copy.clone())).await.unwrap();
        let mut sets = BTreeMap::<_, Vec<BackupInfo>>::new();
        for backup in repository.list().await.unwrap().backups {
            sets.entry(backup.journal().unwrap().to_string()).or_default().push(backup);
        }
        let mut is_restorable = false;
        for mut set in sets.into_values().filter(|set| set.len() as u64 == self.members()) {
            set.sort_by(|one, other| one.name.cmp(&other.name));
            let mut images = Vec::new();
            for backup in &set {
                let restored = Restored::default();
                images.extend(
                    repository.restore(backup, &restored, &|_| {}).await.ok().map(|_| restored.0.into_inner().unwrap()),
                );
            }
            is_restorable = images.len() == set.len();
            if is_restorable {
                assert!(self.world.version_of(&images).is_some(), "a restore gives a state that the source never had");
                break;
            }
        }
        assert!(is_restorable, "rule 1: no instant of the group restores");
        std::fs::remove_dir_all(copy).unwrap();
    }

    /// Rules 2 and 4: the standby never goes back, and either reaches the newest version or gives a true reason.
    /// Returns whether it has reached it.
    async fn sync(&mut self) -> bool {
        let (_follower, deadline) = (self.world.follow(&self.standby, None), Instant::now() + Duration::from_secs(40));
        let mut seen = None;
        loop {
            sleep(Duration::from_millis(40)).await;
            let status = self.world.status(&self.standby).await;
            if status.newest_ms.is_some() && status.newest_ms != std::mem::replace(&mut seen, status.newest_ms) {
                let version = self.world.version_of(&self.world.shown(&self.standby).await.0);
                assert!(version >= Some(self.shown), "rule 2: version {version:?} has followed {}", self.shown);
                self.shown = version.unwrap();
            }
            let is_excused = status.problem.as_ref().is_some_and(|problem| self.excuses.contains(&problem.cause));
            if self.shown == self.world.last_version() || is_excused {
                return self.shown == self.world.last_version();
            }
            assert!(Instant::now() < deadline, "rule 4: the standby stays at version {}: {status:?}", self.shown);
        }
    }

    /// Rule 2: a promotion that does not ask loses nothing that was uploaded, and one that waits does so for the last upload.
    async fn check_promotion(&self) {
        let origins = Vec::from_iter((0..self.members()).map(|index| origin(format!("disk{index}."))));
        match newer_state(&settings(self.world.path(LINKS[1])), &self.standby, &origins).await {
            Ok(None) => {
                let version = self.world.version_of(&self.world.shown(&self.standby).await.0);
                assert_eq!(version, Some(self.world.last_version()), "rule 2: a promotion would not ask");
            }
            Ok(Some(wanted_ms)) if self.excuses.is_empty() => {
                assert!(wanted_ms >= self.world.last_write_ms(), "rule 2: a promotion would wait only for {wanted_ms}");
            }
            Ok(Some(_)) => {}
            Err(error) => assert!(self.excuses.contains(&error.cause()), "rule 4: a promotion is refused: {error}"),
        }
    }

    /// Later runs overcome damage and wrong dates without an administrator.
    async fn recover(&mut self) {
        for round in 1..=12 {
            if self.excuses.is_empty() {
                assert!(self.sync().await);
                return;
            }
            self.change().await;
            // An interrupted expiry leaves a lock, which the next run takes two seconds to break.
            self.ship(Some(round * EXPIRY_LIMIT), false).await;
            self.check_restorable().await;
            let all = checkpoints(&self.world).await;
            let is_misdated = all.iter().any(|backup| backup.name.as_str().contains("misdated"));
            let (is_current, damaged) = (self.sync().await, self.world.repository.damaged_backups().await.unwrap());
            if is_current && !is_misdated && damaged.is_empty() {
                return self.excuses.clear();
            }
        }
        panic!("rules 1 and 2: {:?} lasts", self.excuses);
    }

    /// Rule 4: the standby keeps its state, and says why.
    async fn expect_stall(&mut self, cause: Cause) {
        let _follower = self.world.follow(&self.standby, None);
        let stall = tokio::time::timeout(Duration::from_secs(40), self.world.stall(&self.standby, cause));
        assert!(stall.await.expect("rule 4: the standby gives no reason").earliest_ms.is_some());
        assert_eq!(self.world.version_of(&self.world.shown(&self.standby).await.0), Some(self.shown));
    }

    async fn recreate_source(&mut self) {
        self.world.sources[0] = self.world.here.create(BLOCKS).await;
        self.ship_once().await;
        let latest = Catalog::from_iter(checkpoints(&self.world).await).latest(&[origin("disk0.".into())]).map(drop);
        assert_eq!(latest.map_err(|error| error.cause()), Err(Cause::Ambiguous), "rule 2: an empty volume is chosen");
        self.expect_stall(Cause::SourceReplaced).await;
    }

    async fn leave_group(&mut self) {
        self.world.sources.truncate(1);
        self.change().await;
        self.ship_once().await;
        self.expect_stall(Cause::NoBackup).await;
    }

    /// Rule 3: the snapshots of a shipper that has stopped yield to the application. A refused write fails the test.
    async fn fill_pool(&mut self) {
        self.world.grow(0, LARGE_BLOCKS).await;
        for is_shipped in [false, true] {
            for start in (0..LARGE_BLOCKS).step_by(256) {
                let data = vec![1 + u8::from(is_shipped); 256 * BLOCK as usize];
                self.world.targets[0]
                    .write(start * BLOCK, data.into(), true)
                    .await
                    .expect("rule 3: a write is refused");
            }
            if !is_shipped {
                self.ship_once().await;
                // A pool looks once a second for what could yield.
                sleep(Duration::from_secs(3)).await;
            }
        }
    }
}

async fn run(seed: u64) {
    let mut rng = Rng::new(seed);
    let mut world = World::with_source_percent(1 + rng.index(2), POOL_PERCENT).await;
    world.write(0..BLOCKS).await;
    let (standby, settings) = (world.standby().await, settings(world.path(LINKS[0])));
    let mut model = Model { world, rng, standby, settings, allowance: 0, shown: 0, excuses: Vec::new() };
    model.allow_full_uploads(1);
    model.ship_once().await;
    model.sync().await;
    for _ in 0..EPISODES {
        let episode = model.rng.below(16);
        println!("episode {episode}");
        match episode {
            0..7 => model.ship(Some(EXPIRY_LIMIT), episode == 0).await,
            7..9 => model.ship(None, false).await,
            9..11 => model.damage().await,
            11..13 => model.misdate().await,
            13 => model.copy_source().await,
            _ => _ = model.sync().await,
        }
        model.check_restorable().await;
        model.check_promotion().await;
        let uploaded = model.settings.traffic().uploaded_bytes;
        assert!(uploaded <= model.allowance, "rule 5: {uploaded} bytes were uploaded, and {} allowed", model.allowance);
    }
    model.recover().await;
    match model.rng.below(8) {
        0 => model.fill_pool().await,
        1..3 => model.recreate_source().await,
        3..6 if model.members() > 1 => model.leave_group().await,
        _ => {}
    }
}

#[test]
fn every_rule_survives_accidents() {
    each_seed(8, run);
}
