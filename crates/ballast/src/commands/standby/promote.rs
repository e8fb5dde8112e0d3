//! `ballast standby promote`.
//!
//! ```text
//! record the choice, which stops the follower -> promote -> record the instant and serve -> delete the receipt
//! ```

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use ballast_local::datadir::DataDir;
use ballast_local::protocol::set_standby_stage;
use ballast_local::standby::{Placement, Stage};
use ballast_standby::internal::catch_up;
use ballast_standby::{Cause, Error, Status, forget_promotion, rfc3339};

use super::behind;
use super::group::{WAIT_PAUSE, announce, find, is_followed};
use crate::cli::standby::PromoteArgs;
use crate::commands::continuous::{connect, locate, lock, names};
use crate::output::Format;

/// A follower that takes longer to exit is suspended or stuck. The promotion fences it.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(3);
/// It outlasts the follower's pause between two listings.
const FINAL_TIMEOUT: Duration = Duration::from_secs(20);
const FINAL_PAUSE: Duration = Duration::from_millis(500);
/// Such a follower can fence one attempt, and a replica can move during another.
const ATTEMPTS: u32 = 3;

pub(super) async fn run(args: PromoteArgs) -> anyhow::Result<()> {
    let (dir, output) = (DataDir::new(&args.report.read.dir.data_dir)?, args.report.format());
    let members = names(&find(&dir, &args.name).await?);
    let _locks = lock(&dir, &members, "promote", "is already being promoted by another command").await?;
    // The lock's previous holder may have changed the stage.
    let group = locate(&dir, &members).await?;
    let recorded = group.iter().take(1).filter_map(|volume| volume.standby.as_ref());
    for gone in recorded.flat_map(|record| &record.names).filter(|name| !members.contains(name)) {
        output.message(&format!("volume {gone} of the group is missing, and is left out"));
    }
    let instant_ms = match Stage::of(&group) {
        Stage::Promoted { instant_ms } => {
            output.message("the standby was promoted earlier; its data is left unchanged");
            instant_ms
        }
        Stage::Promoting { until_ms } => {
            let with = if until_ms.is_some() { "with" } else { "without" };
            ensure!(args.rewound == until_ms.is_some(), "a promotion is unfinished; repeat it {with} --rewound");
            promote(&dir, &group, until_ms).await?
        }
        _ => {
            let volumes = connect(&dir, &group);
            let until_ms = choose(&ballast_standby::status(&volumes).await?, args.rewound, args.newest)?;
            let needs_check = until_ms.is_none() && !args.accept_loss;
            if needs_check && is_followed(&dir, &group)? {
                // This only wakes an idle follower. The repository shows whether it has caught up.
                _ = catch_up(&volumes).await;
            }
            if args.planned {
                wait_until_final(&dir, &group).await?;
            } else if needs_check {
                wait_until_current(&dir, &group, output).await?;
            }
            let blocks = ballast_standby::status(&volumes).await?.lost_blocks;
            if blocks > 0 {
                output.message(&format!(
                    "{blocks} block(s) are unreadable; to get them, restore a backup or create a new standby"
                ));
            }
            promote(&dir, &group, until_ms).await?
        }
    };
    set_standby_stage(&dir, &group, Stage::Promoted { instant_ms }).await?;
    if let Err(error) = forget_promotion(&connect(&dir, &group)).await {
        tracing::warn!(%error, "a hidden snapshot remains; run the command again to delete it");
    }
    behind::forget(&dir, &group);
    announce(&dir, &members, "promoted", instant_ms, output).await
}

/// Waits while a running follower may still reach the source's final state. A source that was started again has
/// uploaded after its last one, so the repository must have nothing newer.
async fn wait_until_final(dir: &DataDir, group: &[Placement]) -> anyhow::Result<()> {
    let deadline = Instant::now() + FINAL_TIMEOUT;
    loop {
        let status = ballast_standby::status(&connect(dir, group)).await?;
        if status.is_final {
            match behind::newer_ms(dir, group).await {
                Ok(None) => return Ok(()),
                Ok(Some(_)) => {}
                Err(error) => bail!("the repository may have newer data, so the standby was not promoted: {error:#}"),
            }
        }
        let advice = match status.problem {
            _ if !is_followed(dir, group)? => String::from("no follower runs"),
            Some(problem) if problem.cause != Cause::TooSmall => problem.message,
            _ if Instant::now() >= deadline => String::from(
                "log out all hosts at the source, also absent ones, stop its `backup ship`, and let the standby catch up; if a backup \
                     was created since that stop, start and stop `backup ship` again",
            ),
            _ => {
                tokio::time::sleep(FINAL_PAUSE).await;
                continue;
            }
        };
        bail!("the standby does not have the final state of its source, and was not promoted: {advice}");
    }
}

/// A promoted volume can never catch up, so newer data in the repository needs a decision. A source that still uploads
/// is always ahead, so it is enough that a running follower reaches what the repository had at first.
async fn wait_until_current(dir: &DataDir, group: &[Placement], output: Format) -> anyhow::Result<()> {
    let own_ms =
        async || anyhow::Ok(ballast_standby::status(&connect(dir, group)).await?.newest_ms.unwrap_or_default());
    let (deadline, start_ms, mut wanted_ms) = (Instant::now() + FINAL_TIMEOUT, own_ms().await?, None);
    let has_cause = |error: &anyhow::Error, cause| error.downcast_ref::<Error>().is_some_and(|it| it.cause() == cause);
    loop {
        let is_followed = is_followed(dir, group)?;
        let follower = if is_followed { "the follower has not caught up" } else { "no follower runs" };
        // The repository is read second, because damage shows only once the follower has reached it.
        let (reached_ms, found) = (own_ms().await?, behind::newer_ms(dir, group).await);
        let is_in_doubt =
            found.as_ref().is_err_and(|error| has_cause(error, Cause::Damaged) || has_cause(error, Cause::Clock));
        let newer = match found {
            Ok(None) => return Ok(()),
            Ok(Some(newer_ms)) => format!("has a state of {}", rfc3339(*wanted_ms.get_or_insert(newer_ms))),
            Err(error) if has_cause(&error, Cause::Damaged) => {
                format!("may have a newer state that is damaged ({error})")
            }
            Err(error) if has_cause(&error, Cause::Clock) => {
                format!("may have a newer state whose date is wrong ({error})")
            }
            Err(error) if wanted_ms.is_some() => format!("had a newer state before it failed ({error})"),
            Err(error) => {
                output.message(&format!("the repository may have newer data: {error}"));
                return Ok(());
            }
        };
        // A newer state has an earlier date if the source's clock went back. The standby's date must then go back too.
        let has_moved = |wanted_ms| if wanted_ms > start_ms { reached_ms > start_ms } else { reached_ms < start_ms };
        if !is_in_doubt && wanted_ms.is_some_and(|wanted_ms| has_moved(wanted_ms) && reached_ms >= wanted_ms) {
            return Ok(());
        }
        ensure!(
            is_followed && Instant::now() < deadline,
            "{follower}, and the repository {newer}, while the standby is at {}; follow until it has caught up, or add \
             --accept-loss",
            rfc3339(reached_ms)
        );
        tokio::time::sleep(FINAL_PAUSE).await;
    }
}

/// The limit to promote with. A refusal here leaves the follower running.
fn choose(status: &Status, rewound: bool, newest: bool) -> anyhow::Result<Option<u64>> {
    ensure!(status.newest_ms.is_some(), "{}, so it cannot be promoted", Error::Empty);
    match (status.until_ms, status.rewound_ms) {
        (Some(until_ms), _) if !rewound && !newest => bail!(
            "the standby was rewound to {}; add --rewound to serve that state, or --newest to discard it",
            rfc3339(until_ms)
        ),
        _ if !rewound => Ok(None),
        (Some(until_ms), Some(_)) => Ok(Some(until_ms)),
        (Some(until_ms), None) => bail!("the rewind to {} is unfinished; run it again", rfc3339(until_ms)),
        (None, _) => bail!("the standby has not been rewound; follow it with --to first, or omit --rewound"),
    }
}

/// Returns the instant that the volumes show.
async fn promote(dir: &DataDir, group: &[Placement], until_ms: Option<u64>) -> anyhow::Result<u64> {
    set_standby_stage(dir, group, Stage::Promoting { until_ms }).await?;
    let deadline = Instant::now() + FOLLOWER_TIMEOUT;
    while is_followed(dir, group)? && Instant::now() < deadline {
        tokio::time::sleep(WAIT_PAUSE).await;
    }
    let mut attempt = 1;
    loop {
        let volumes = connect(dir, &locate(dir, &names(group)).await?);
        match ballast_standby::promote(&volumes, until_ms).await {
            Ok(promoted) => return Ok(promoted.instant_ms),
            // The state has changed since `choose`, and nothing was written.
            Err(error @ (Error::Empty | Error::NotRewound(_))) => {
                set_standby_stage(dir, group, Stage::Following).await?;
                bail!("{error}; it was not promoted, and any follower has stopped");
            }
            Err(error) if error.cause() == Cause::VolumeUnavailable && attempt < ATTEMPTS => attempt += 1,
            Err(error) => bail!("{error}\nthe promotion is unfinished; run the command again"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_finished_rewind_is_promoted_and_only_on_request() {
        let mut status = Status::default();
        assert!(choose(&status, false, false).is_err());
        status.newest_ms = Some(9);
        assert!(choose(&status, true, false).is_err());
        status.until_ms = Some(5);
        assert!(choose(&status, true, false).is_err());
        status.rewound_ms = Some(4);
        assert_eq!(choose(&status, true, false).unwrap(), Some(5));
        assert!(choose(&status, false, false).is_err());
        assert_eq!(choose(&status, false, true).unwrap(), None);
    }
}
