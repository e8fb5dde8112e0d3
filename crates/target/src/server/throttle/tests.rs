use std::future::poll_fn;
use std::time::Duration;

use tokio::time::sleep;

use super::*;

const MIB: u64 = 1 << 20;

fn limited(iops: Option<u32>, mib_per_second: Option<u32>) -> Arc<Throttle> {
    let throttle = Throttle::unlimited();
    throttle.set_limits(IoLimits::new(iops, mib_per_second));
    throttle
}

async fn admit(gate: &mut Gate, bytes: u64) {
    poll_fn(|cx| gate.poll_admit(cx, bytes)).await;
}

/// The commands of `bytes` that one busy session starts in `millis`.
async fn count(throttle: &Arc<Throttle>, bytes: u64, millis: u64) -> u32 {
    let (mut gate, mut started) = (Gate::new(throttle.clone()), 0);
    let busy = async {
        loop {
            admit(&mut gate, bytes).await;
            started += 1;
        }
    };
    _ = timeout(Duration::from_millis(millis), busy).await;
    started
}

#[tokio::test(start_paused = true)]
async fn the_stricter_limit_sets_the_rate() {
    // Ten seconds at the rate, a tenth of a second of burst, and one command on credit.
    for (iops, mib_per_second, bytes, expected) in [
        (Some(100), None, MIB, 1011),
        (Some(5000), None, 0, 50_501),
        (None, Some(10), MIB / 8, 809),
        (Some(100), Some(10), 4096, 1011),
        (Some(100), Some(10), MIB, 102),
    ] {
        let started = count(&limited(iops, mib_per_second), bytes, 10_000).await;
        assert!(started.abs_diff(expected) <= 1 + expected / 1000, "{iops:?} {mib_per_second:?}: {started}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_volume_saves_only_a_small_burst() {
    let throttle = limited(Some(100), None);
    sleep(Duration::from_secs(3600)).await;
    assert_eq!(count(&throttle, 0, 5).await, 11);
    throttle.set_limits(IoLimits::new(Some(100), None));
    assert_eq!(count(&throttle, 0, 1).await, 0, "setting the limits again grants no new burst");
}

#[tokio::test(start_paused = true)]
async fn a_command_larger_than_the_burst_passes_and_is_repaid() {
    let (mut gate, start) = (Gate::new(limited(None, Some(1))), Instant::now());
    admit(&mut gate, 16 * MIB).await;
    assert_eq!(start.elapsed(), Duration::ZERO);
    admit(&mut gate, 16 * MIB).await;
    assert!(start.elapsed().as_millis().abs_diff(15_900) <= 1);
}

#[tokio::test(start_paused = true)]
async fn a_changed_limit_applies_to_a_waiting_command() {
    for (mib_per_second, millis) in [(None, 1000), (Some(10), 2490)] {
        let (throttle, start) = (limited(None, Some(1)), Instant::now());
        let mut gate = Gate::new(throttle.clone());
        admit(&mut gate, 16 * MIB).await;
        let change = async {
            sleep(Duration::from_secs(1)).await;
            throttle.set_limits(IoLimits::new(None, mib_per_second));
        };
        tokio::join!(admit(&mut gate, 0), change);
        assert!(start.elapsed().as_millis().abs_diff(millis) <= 2, "{:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn busy_sessions_share_the_limit_equally() {
    let throttle = limited(Some(100), None);
    count(&throttle, 0, 1).await; // uses up the burst
    let (a, b) = tokio::join!(count(&throttle, 0, 10_000), count(&throttle, 0, 10_000));
    assert!(a.abs_diff(500) <= 1 && b.abs_diff(500) <= 1, "{a} and {b}");
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_command_costs_nothing() {
    let (throttle, start) = (limited(None, Some(1)), Instant::now());
    let (mut first, mut second) = (Gate::new(throttle.clone()), Gate::new(throttle));
    admit(&mut first, MIB).await;
    assert!(admit(&mut first, 16 * MIB).now_or_never().is_none());
    first.leave_queue();
    admit(&mut second, 0).await;
    assert!(start.elapsed().as_millis().abs_diff(900) <= 1);
}
