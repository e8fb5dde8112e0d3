//! Surveys all pools and volumes periodically: finds violations of placement rules and obstacles to
//! locality, and proposes moves. The controller of each volume carries them out.

use std::time::Duration;

use ballast_planner::balance::{next_move, next_strict_move};
use ballast_planner::layout::Layout;
use ballast_planner::locality;

use crate::context::{Context, Ledger, Reservation};
use crate::layout::Survey;

/// At most one move starts per interval.
const INTERVAL: Duration = Duration::from_secs(3);
/// A survey reads every volume, so a balanced cluster with dormant volumes has only this many per period.
const IDLE_SURVEYS: u32 = 4;

/// Never returns.
pub(crate) async fn run(context: &Context) {
    let mut pause = INTERVAL;
    loop {
        tokio::time::sleep(pause).await;
        let idle_pause = (context.dormant_period().unwrap_or_default() / IDLE_SURVEYS).max(INTERVAL);
        pause = if survey(context) { INTERVAL } else { (2 * pause).min(idle_pause) };
    }
}

/// Returns whether it has proposed a move.
fn survey(context: &Context) -> bool {
    let mut ledger = context.ledger();
    let Survey { layout, volumes, .. } = Survey::new(None, &mut ledger, context);
    let violation = |index: usize| Some((layout.volumes()[index].name.clone(), layout.violation(index)?));
    let before = std::mem::replace(&mut ledger.violations, (0..volumes.len()).filter_map(violation).collect());
    for volume in before.keys().chain(ledger.violations.keys()) {
        if before.get(volume) != ledger.violations.get(volume) {
            context.agenda.wake(volume);
        }
    }
    record_blockers(&layout, &mut ledger, context);
    let found = if context.features.rebalance { next_move(&layout) } else { next_strict_move(&layout) };
    let Some(found) = found else { return false };
    let (volume, name) = (&layout.volumes()[found.volume], |pool: usize| layout.pools()[pool].name.clone());
    let mut reservation = Reservation::new(volumes[found.volume].clone(), vec![name(found.to)], volume.size_bytes);
    reservation.proposal = Some((name(found.from), found.reason));
    ledger.reservations.insert(volume.name.clone(), reservation);
    context.agenda.wake(&volume.name);
    true
}

fn record_blockers(layout: &Layout, ledger: &mut Ledger, context: &Context) {
    for (index, volume) in layout.volumes().iter().enumerate() {
        let Some((_, stay)) = ledger.histories.get_mut(&volume.name) else { continue };
        let verdict = stay.is_preferred.then(|| locality::blocker(layout, index).map_or(Ok(()), Err));
        if stay.verdict != verdict {
            stay.verdict = verdict;
            context.agenda.wake(&volume.name);
        }
    }
}
