//! Random histories of two volumes in one repository.

use ballast_test_support::Rng;

use super::faulty::{Fault, Faulty};
use super::volume::{Fill, Snapshot, Volume};
use super::{assert_intact, create, delete, restore, seeds};
use crate::format::pack::ZONE_BLOCKS;

/// Writes cluster around the ends of zones, so that they overlap and straddle them.
pub(super) fn change(volume: &mut Volume, rng: &mut Rng) {
    for _ in 0..rng.below(5) {
        let centre = rng.below(volume.blocks / u64::from(ZONE_BLOCKS) + 1) * u64::from(ZONE_BLOCKS);
        let start = (centre + rng.below(300)).saturating_sub(150).min(volume.blocks - 1);
        let longest = *rng.pick(&[3, 30, 400]);
        let blocks = start..volume.blocks.min(start + 1 + rng.below(longest));
        match rng.below(10) {
            0 | 1 => volume.unmap(blocks),
            2 => volume.write(blocks, Fill::Zeroes),
            3 => volume.write(blocks.step_by(7), Fill::Random),
            4 => volume.write(blocks.step_by(2), Fill::Compressible),
            _ => volume.write(blocks, Fill::Compressible),
        };
    }
}

#[tokio::test(start_paused = true)]
async fn random_histories_restore_exactly() {
    for seed in seeds(6) {
        println!("seed {seed}");
        let mut rng = Rng::new(seed);
        let bucket = Faulty::new(seed % 2 == 0);
        let mut repository = bucket.open().await;
        repository.tuning.pack_bytes = *rng.pick(&[1, 50_000, 16 << 20]);
        repository.tuning.cheap_rewrite_bytes = *rng.pick(&[0, 64 << 20]);
        let mut volumes = [Volume::new("a", 200), Volume::new("b", u64::from(ZONE_BLOCKS) * 2 + 100)];
        let mut backups: Vec<Snapshot> = Vec::new();
        for _ in 0..60 {
            let fault = match rng.percent(30) {
                true => Fault::Fail { at: rng.below(60), applied: rng.percent(50), crash: rng.percent(50) },
                false => Fault::None,
            };
            let client = bucket.client(0);
            let mut flaky = client.open().await;
            flaky.tuning = repository.tuning.clone();
            client.inject(fault);
            if rng.percent(60) || backups.is_empty() {
                let volume = &mut volumes[rng.index(2)];
                if rng.percent(10) {
                    volume.blocks += *rng.pick(&[1, 100, u64::from(ZONE_BLOCKS)]);
                }
                change(volume, &mut rng);
                let snapshot = volume.snapshot();
                if create(&flaky, &snapshot).await.is_err() {
                    // The base of the interrupted backup may go before it is resumed.
                    if rng.percent(30) && !backups.is_empty() {
                        delete(&repository, &backups.remove(rng.index(backups.len()))).await.unwrap();
                    }
                    create(&repository, &snapshot).await.unwrap();
                }
                if rng.percent(10) {
                    volume.forget(&snapshot);
                }
                backups.push(snapshot);
            } else {
                let victim = backups.remove(rng.index(backups.len()));
                if delete(&flaky, &victim).await.is_err() {
                    assert_eq!(delete(&repository, &victim).await.unwrap().deferred, None);
                }
            }
            if !backups.is_empty() {
                restore(&repository, rng.pick(&backups)).await.unwrap();
            }
        }
        assert_eq!(repository.list().await.unwrap().backups.len(), backups.len());
        assert_intact(&repository, &backups.iter().collect::<Vec<_>>()).await;
        for backup in &backups {
            super::assert_reads_in_order(&repository, backup).await;
            let info = repository.describe(&backup.name()).await.unwrap();
            backup.assert_gaps(repository.gaps(&info).await.unwrap()).await;
            assert_eq!(delete(&repository, backup).await.unwrap().deferred, None);
        }
        repository.delete(&super::name("unknown"), &|_| {}).await.unwrap();
        bucket.assert_empty();
    }
}
