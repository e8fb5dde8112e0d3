//! Against a real SeaweedFS and MinIO. `BALLAST_BACKUP_KILLS` sets how often SeaweedFS is killed.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ballast_test_support::{Minio, Rng, SeaweedFs};
use futures_util::TryStreamExt;

use super::faults::history;
use super::volume::{Fill, Snapshot, Volume};
use super::{assert_intact, create, delete, name, restore, settings, tuning};
use crate::format::pack::ZONE_BLOCKS;
use crate::store::lock::put_once;
use crate::{CreateRequest, Credentials, Error, OnProgress, Repository, Result};

async fn open(server: &SeaweedFs, prefix: &str, secret: &str) -> Result<Repository> {
    open_at(server.endpoint(), &format!("{}{prefix}", SeaweedFs::BUCKET), secret).await
}

async fn open_at(endpoint: String, place: &str, secret: &str) -> Result<Repository> {
    let mut settings = settings(&format!("s3://{place}"), true);
    (settings.endpoint, settings.retry_for) = (Some(endpoint), Some(Duration::from_secs(2)));
    settings.credentials = Some(Credentials {
        access_key_id: SeaweedFs::ACCESS_KEY.to_owned(),
        secret_access_key: secret.to_owned(),
        session_token: None,
    });
    Repository::connect(&settings, tuning(), true).await
}

async fn count(repository: &Repository, folder: &str) -> usize {
    repository.store.list(folder).try_collect::<Vec<_>>().await.unwrap().len()
}

/// SeaweedFS blocks writes for 15 s after each start, so the kills have their own server and thread. The
/// module sorts first, so that the other tests run meanwhile.
#[test]
fn seaweedfs() {
    std::thread::scope(|scope| {
        scope.spawn(seaweedfs_killed);
        seaweedfs_running();
    });
}

#[tokio::main(flavor = "current_thread")]
async fn seaweedfs_running() {
    let Some(server) = SeaweedFs::start() else { return };
    let denied = open(&server, "", "wrong").await;
    assert!(matches!(denied, Err(Error::Denied { reason, .. }) if reason.starts_with("SignatureDoesNotMatch: ")));
    assert!(matches!(open(&server, "-unknown", SeaweedFs::SECRET_KEY).await, Err(Error::Invalid(_))));
    semantics(&open(&server, "", SeaweedFs::SECRET_KEY).await.unwrap()).await;
    long_listings(&open(&server, "/many objects/ä", SeaweedFs::SECRET_KEY).await.unwrap()).await;
}

#[tokio::main(flavor = "current_thread")]
async fn seaweedfs_killed() {
    let Some(mut server) = SeaweedFs::start() else { return };
    let repository = open(&server, "/kills", SeaweedFs::SECRET_KEY).await.unwrap();
    kills(&mut server, &repository).await;
}

#[tokio::test]
async fn minio() {
    let Some(server) = Minio::start() else { return };
    let open = async |place: String| open_at(server.endpoint(), &place, SeaweedFs::SECRET_KEY).await.unwrap();
    semantics(&open(format!("{}/a b+ä", Minio::BUCKET)).await).await;

    for round in 0..5 {
        let back_up = async |volume| {
            let snapshot = Volume::new(volume, 8).write(0..4, Fill::Random).snapshot();
            create(&open(format!("{}/race-{round}", Minio::BUCKET)).await, &snapshot).await.unwrap();
            snapshot
        };
        let (one, other) = tokio::join!(back_up("a"), back_up("b"));
        assert_intact(&open(format!("{}/race-{round}", Minio::BUCKET)).await, &[&one, &other]).await;
    }

    for (bucket, is_versioned) in [(Minio::BUCKET, false), (Minio::LOCKED_BUCKET, true)] {
        let (repository, [first, second, ..]) = (open(format!("{bucket}/chain")).await, history());
        for snapshot in [&first, &second] {
            create(&repository, snapshot).await.unwrap();
        }
        let deleted = repository.delete(&name("v-1"), &|_| {}).await.unwrap();
        assert_eq!(
            (deleted.freed_bytes == 0, repository.keeps_versions(), deleted.deferred),
            (is_versioned, is_versioned, None)
        );
        assert_intact(&repository, &[&second]).await;
    }
}

/// What the format requires of a store, and how damage looks through S3.
pub(super) async fn semantics(repository: &Repository) {
    let store = &repository.store;
    let attempts = (0..8).map(|each| put_once(store, "scratch/once", vec![each].into(), Duration::from_secs(60)));
    let won = futures_util::future::try_join_all(attempts).await.unwrap();
    assert_eq!(won.iter().filter(|won| **won).count(), 1);
    assert!(won[usize::from(store.get("scratch/once", 1).await.unwrap()[0])]);

    // Locks are empty, and are renewed by rewriting them.
    store.put("scratch/once", "").await.unwrap();
    let modified = async || store.list("scratch").try_next().await.unwrap().unwrap().modified_ms;
    let before = modified().await;
    tokio::time::sleep(Duration::from_millis(1100)).await;
    store.put("scratch/once", "").await.unwrap();
    assert!(modified().await > before);

    let [snapshot, ..] = history();
    create(repository, &snapshot).await.unwrap();
    let path = format!("data/{}", store.list("data").try_next().await.unwrap().unwrap().name);
    let bytes = store.get(&path, 1 << 20).await.unwrap();
    for len in [0, 4, bytes.len() - 1] {
        store.put(&path, bytes.slice(..len)).await.unwrap();
        assert!(matches!(restore(repository, &snapshot).await, Err(Error::Corrupt { object, .. }) if object == path));
    }
    store.delete(&path).await.unwrap();
    assert!(matches!(restore(repository, &snapshot).await, Err(Error::Missing { object }) if object == path));
}

pub(super) async fn long_listings(repository: &Repository) {
    const PACKS: u64 = 1030;
    let zone = u64::from(ZONE_BLOCKS);
    let mut volume = Volume::new("v", PACKS * zone);
    let first = volume.write((0..PACKS).map(|each| each * zone), Fill::Compressible).snapshot();
    let second = volume.write([1], Fill::Random).snapshot();
    create(repository, &first).await.unwrap();
    assert_eq!(count(repository, "data").await as u64, PACKS);
    // The base is accepted only if the listing shows all of its packs.
    assert!(create(repository, &second).await.unwrap().backup.base_snapshot_id.is_some());
    restore(repository, &second).await.unwrap();
    delete(repository, &second).await.unwrap();
    assert_eq!(count(repository, "data").await as u64, PACKS);
    delete(repository, &first).await.unwrap();
    assert_eq!(count(repository, "data").await, 0);
}

/// Kills the server during backups and compactions in turn.
async fn kills(server: &mut SeaweedFs, repository: &Repository) {
    const BLOCKS: u64 = 12 * 256;
    let rounds: u64 = std::env::var("BALLAST_BACKUP_KILLS").map_or(1, |count| count.parse().unwrap());
    let mut rng = Rng::new(rounds);
    let mut volume = Volume::new("v", BLOCKS);
    let mut backups: Vec<Snapshot> = vec![volume.write(0..BLOCKS, Fill::Random).snapshot()];
    create(repository, &backups[0]).await.unwrap();
    for round in 0..rounds {
        let victim = (round % 2 == 1).then(|| backups.remove(0));
        let snapshot = volume.write((rng.below(256)..BLOCKS).step_by(2), Fill::Random).snapshot();
        let operation = async |progress: OnProgress<'_>| match &victim {
            Some(victim) => repository.delete(&victim.name(), progress).await.map(|deleted| deleted.deferred.is_none()),
            None => repository.create(&CreateRequest::new(snapshot.name()), &snapshot, progress).await.map(|_| true),
        };
        // The kill follows a random progress report, so that it hits on a machine of any speed.
        let (reports, wanted) = (AtomicU64::new(0), 1 + rng.below(if victim.is_some() { 18 } else { 7 }));
        let delay = Duration::from_millis(rng.below(20));
        let report = |_| _ = reports.fetch_add(1, Ordering::Relaxed);
        let work = async {
            let result = operation(&report).await;
            reports.store(wanted, Ordering::Relaxed);
            result
        };
        let (result, ()) = tokio::join!(work, async {
            while reports.load(Ordering::Relaxed) < wanted {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            tokio::time::sleep(delay).await;
            server.kill();
        });
        println!("round {round}: completed {:?}", result.as_ref().ok());
        assert!(result.as_ref().map_or_else(Error::is_transient, |_| true), "{result:?}");

        server.restart();
        assert_intact(repository, &backups.iter().collect::<Vec<_>>()).await;
        assert!(operation(&|_| {}).await.unwrap());
        if victim.is_none() {
            backups.push(snapshot);
        }
        assert_intact(repository, &backups.iter().collect::<Vec<_>>()).await;
    }
}
