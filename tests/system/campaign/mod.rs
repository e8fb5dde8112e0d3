//! The fault campaign: the real binary on faulty disks and links, under a load that checks every sector.
//!
//! Each round runs one of the [`operations`] during two or three [`faults`]. No fault damages every copy of
//! a block. So I/O may fail while they last, but must never return wrong data, and afterwards every block
//! of the volume, its snapshots and its recorded seconds must be readable.
//!
//! `CAMPAIGN_SECONDS` (120) sets the duration, and `CAMPAIGN_SEED` the order. `CAMPAIGN_ONLY` selects the
//! operations whose name contains it. The seed also chooses the first protocol, and one operation changes it;
//! `CAMPAIGN_PROTOCOL` fixes it instead. `CAMPAIGN_STANDBY=0` runs a single target. Even seeds add a storage network.

mod clocks;
mod coverage;
mod disks;
mod faults;
mod fuse;
mod network;
mod operations;
mod preload;
mod rig;
mod standby;
mod undo;

use std::env;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use ballast_api::Frontend;
use ballast_test_support::Rng;
use ballast_tests::injection::Campaign;
use ballast_tests::runner::{Outcome, Test, TestResult};
use ballast_tests::{mounted, skip_if, tools};

use self::operations::{CHANGE_PROTOCOL, OPERATIONS};
use self::rig::Rig;

pub(crate) const TESTS: &[Test] = &[("commands_during_faults_lose_no_block", commands_during_faults_lose_no_block)];

fn commands_during_faults_lose_no_block() -> TestResult {
    skip_if!(tools::missing_for_own());
    let can_mount = mounted::has_own_namespace() && Path::new("/dev/fuse").exists();
    skip_if!((!can_mount).then(|| String::from("needs root and /dev/fuse")));
    let mut campaign = Campaign::from_environment("CAMPAIGN", 120)?;
    let fixed = env::var("CAMPAIGN_PROTOCOL").ok().map(|name| name.parse::<Frontend>());
    let fixed = fixed.transpose().context("CAMPAIGN_PROTOCOL")?;
    let seeded = *campaign.random.pick(&[Frontend::Iscsi, Frontend::Nvme]);
    let protocol = fixed.unwrap_or(seeded);
    let has_standby = env::var("CAMPAIGN_STANDBY").unwrap_or_default() != "0";
    println!("campaign: {}, starting over {protocol}", campaign.settings());
    let mut rig = Rig::start(campaign.seed(), protocol, has_standby, campaign.seed().is_multiple_of(2))?;
    let (mut round, mut left) = (0, Vec::<(&str, _)>::new());
    let only = env::var("CAMPAIGN_ONLY").unwrap_or_default();
    while !campaign.is_out_of_time() {
        // Every operation runs once before any runs again.
        if left.is_empty() {
            left.extend(OPERATIONS.into_iter().filter(|(name, _)| name.contains(&only)));
            left.retain(|(name, _)| fixed.is_none() || *name != CHANGE_PROTOCOL);
            ensure!(!left.is_empty(), "CAMPAIGN_ONLY selects no operation");
        }
        let (name, operation) = left.swap_remove(campaign.random.index(left.len()));
        let (mut random, started) = (Rng::new(campaign.random.next_u64()), Instant::now());
        round += 1;
        let result = operation(&mut rig, &mut random).and_then(|()| rig.check_volume());
        result.with_context(|| format!("round {round}: {name} over {}, {}", rig.protocol, campaign.settings()))?;
        println!("campaign: round {round}: {name} passed in {} s", started.elapsed().as_secs());
    }
    rig.finish().with_context(|| format!("after round {round}, {}", campaign.settings()))?;
    Ok(Outcome::Passed)
}
