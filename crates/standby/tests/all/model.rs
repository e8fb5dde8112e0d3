//! Compares drills and promotions with the source's history, under random faults. A seed fixes the operations, but
//! not their timing. `STANDBY_FIRST` and `STANDBY_SEEDS` select other seeds.

use std::time::Duration;

use ballast_standby::now_ms;
use ballast_test_support::{Rng, seed_share};
use tokio::time::{sleep, timeout};

use crate::world::{LINKS, World};

const PROMOTIONS: u32 = 3;
const OPERATIONS: u32 = 80;

async fn run(seed: u64) {
    let (mut rng, members, is_continuous) = (Rng::new(seed), 1 + seed as usize % 2, seed % 4 < 3);
    let mut world = World::new(members).await;
    world.set_window(&world.here, &world.sources).await;
    let ship = |world: &World| is_continuous.then(|| world.ship(120, 1100, 2000));
    let (mut _shipper, mut backups) = (ship(&world), vec![world.back_up().await]);
    for _ in 0..PROMOTIONS {
        let volumes = world.standby().await;
        let mut followers = vec![world.follow(&volumes, None)];
        world.reach(&volumes, 0).await;
        let mut newest = 0;
        for _ in 0..OPERATIONS {
            let member = rng.index(members);
            let size = world.targets[member].blocks().0;
            let start = rng.below(size);
            world.change(member, start..size.min(start + 1 + rng.below(12)), rng.percent(25)).await;
            sleep(Duration::from_millis(rng.below(30))).await;
            match rng.below(40) {
                0..3 => followers = vec![world.follow(&volumes, None)],
                // The old pod has not stopped yet.
                3 => followers.push(world.follow(&volumes, None)),
                4 => _shipper = ship(&world),
                5 => world.grow(member, size + 8).await,
                6..10 => world.connect(LINKS[rng.index(2)], rng.percent(70)),
                10..13 => backups.push(world.back_up().await),
                13..15 if backups.len() > 1 => {
                    for backup in backups.remove(rng.index(backups.len())) {
                        _ = world.repository.delete(&backup.name, &|_| {}).await;
                    }
                }
                15..18 => {
                    let instant = world.drill(&volumes).await;
                    assert!(instant >= std::mem::replace(&mut newest, instant), "the standby went back");
                }
                _ => _ = world.status(&volumes).await,
            }
            // A follower with read-only keys takes no locks, so runs are merged while it reads them.
            if rng.percent(20) && !is_continuous {
                _ = std::fs::remove_dir_all(world.path("repository/locks"));
            }
        }
        LINKS.iter().for_each(|link| world.connect(link, true));
        followers.truncate(1);
        let mut until = None;
        if rng.percent(60) {
            let recent = now_ms() - rng.below(1000);
            newest = if is_continuous { now_ms() } else { world.back_up().await[0].snapshot.taken_ms };
            world.reach(&volumes, newest).await;
            if rng.percent(50) {
                followers[0] = world.follow(&volumes, Some(recent));
                let is_settled = |it: &ballast_standby::Status| {
                    it.until_ms == Some(recent) && (it.rewound_ms.is_some() || it.problem.is_some())
                };
                until = world.wait(&volumes, is_settled).await.rewound_ms.and(Some(recent));
                followers.clear();
            }
        }
        world.connect(LINKS[1], false);
        _ = timeout(Duration::from_millis(rng.below(40)), ballast_standby::promote(&volumes, until)).await;
        let instant = world.promote(&volumes, until).await;
        assert!(until.map_or(instant >= newest, |until| instant <= until), "{instant}, {newest}, {until:?}");
        world.connect(LINKS[1], true);
    }
}

pub(crate) fn each_seed<F: Future<Output = ()>>(count: u64, run: impl Fn(u64) -> F) {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse::<u64>().unwrap());
    for seed in (number("STANDBY_FIRST", 1)..).take(number("STANDBY_SEEDS", seed_share(count)) as usize) {
        println!("seed {seed}");
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(Box::pin(run(seed)));
    }
}

#[test]
fn every_promotion_is_a_state_of_the_source() {
    each_seed(3, run);
}
