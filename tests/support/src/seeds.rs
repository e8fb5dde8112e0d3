//! Lets CI run a share of the seeds of the longest tests.

/// The number of seeds to run, out of `all`. `SEED_PERCENT` (100) sets the share, which is rounded up.
pub fn seed_share(all: u64) -> u64 {
    let percent = std::env::var("SEED_PERCENT").map_or(Ok(100), |text| text.parse::<u64>());
    (all * percent.ok().filter(|percent| *percent > 0).expect("SEED_PERCENT must be a positive number")).div_ceil(100)
}
