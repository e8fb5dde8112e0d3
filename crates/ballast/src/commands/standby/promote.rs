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
            let is_current = needs_check && is_followed(&dir, &group)? && catch_up(&volumes).await.unwrap_or(false);
            if args.planned {
                wait_until_final(&dir, &group).await?;
            }
            let status = ballast_standby::status(&volumes).await?;
            if needs_check && !is_current && !args.planned {
                check_current(&dir, &group, &status, output).await?;
            }
            if status.lost_blocks > 0 {
                let blocks = status.lost_blocks;
                output.message(&format!("{blocks} block(s) are unreadable; `ballast backup repair` may restore them"));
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
            _ if Instant::now() >= deadline => {
                String::from("disconnect all hosts at the source, stop its `backup ship`, and let the standby catch up")
            }
            _ => {
                tokio::time::sleep(FINAL_PAUSE).await;
                continue;
            }
        };
        bail!("the standby does not have the final state of its source, and was not promoted: {advice}");
    }
}

/// A promoted volume can never catch up, so newer data in the repository needs a decision.
async fn check_current(dir: &DataDir, group: &[Placement], status: &Status, output: Format) -> anyhow::Result<()> {
    let follower = if is_followed(dir, group)? { "the follower has not caught up" } else { "no follower runs" };
    match behind::newer_ms(dir, group).await {
        Ok(Some(newer_ms)) => bail!(
            "{follower}, and the repository has a state of {}, while the standby is at {}; follow until it has \
             caught up, or add --accept-loss",
            rfc3339(newer_ms),
            rfc3339(status.newest_ms.unwrap_or_default())
        ),
        Ok(None) => {}
        Err(error) => output.message(&format!("{follower}, and the repository may have newer data: {error}")),
    }
    Ok(())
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
