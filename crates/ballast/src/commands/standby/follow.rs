//! `ballast standby follow`.

use anyhow::{bail, ensure};
use ballast_backup::{Repository, Settings};
use ballast_local::datadir::DataDir;
use ballast_local::names::VolumeName;
use ballast_local::protocol::{Request, ask, begin_standby, placements};
use ballast_local::size::ByteSize;
use ballast_local::standby::{Placement, Stage};
use ballast_standby::{Cause, FollowOptions, Status, Volume, rfc3339};

use super::group::{FOLLOWING, refuse_promoted};
use super::{behind, sources};
use crate::cli::standby::FollowArgs;
use crate::commands::StopSignals;
use crate::commands::continuous::{POLL, StateLog, check_group, connect, locate, lock, names, supervise};
use crate::output::command;

struct Follower {
    dir: DataDir,
    settings: Settings,
    options: FollowOptions,
    /// Each with the name of its standby volume.
    seeds: Vec<(VolumeName, Volume)>,
    log: StateLog,
}

pub(super) async fn run(args: FollowArgs) -> anyhow::Result<()> {
    let names: Vec<VolumeName> = args.volumes.iter().map(|member| member.name.clone()).collect();
    check_group(&names)?;
    let (dir, settings) = (DataDir::new(&args.dir.data_dir)?, args.repository.settings()?);
    let seeds = seeds(&dir, &names, &args.seeds).await?;
    let existing = placements(&dir, Some(names.clone())).await?;
    for volume in &existing {
        refuse_promoted(std::slice::from_ref(volume), &volume.name)?;
    }
    let _locks = lock(&dir, &names, FOLLOWING, "is already being followed; stop that command first").await?;
    let new =
        sources::missing(&args, &settings, &existing, &Vec::from_iter(seeds.iter().map(|(_, seed)| seed.id()))).await?;
    if args.to.is_some() {
        // A rewind is expected to end, so it does not wait for a repository that is missing from the start.
        Repository::open(&settings).await?;
    }
    begin_standby(&dir, names.clone(), new, args.replicas.map(usize::from)).await?;
    let group = locate(&dir, &names).await?;
    if let Err(error) = behind::remember(&dir, &group, &args.repository.resolved(&settings)) {
        tracing::warn!(%error, "cannot record the repository; a promotion will not compare the standby with it");
    }

    let mut options = FollowOptions::default();
    options.until_ms = args.to.map(|seconds| seconds.saturating_mul(1000));
    let follower = Follower { dir, settings, options, seeds, log: StateLog::new(&names) };
    let mut signals = StopSignals::new()?;
    if let Some(signal) = supervise(&follower.dir, group, signals.next(), |group| follower.run(group)).await? {
        ensure!(args.to.is_none(), "the rewind was stopped by {signal}; run the command again to continue");
        follower.log.set(&format!("stopped by {signal}; run the command again to continue"));
    }
    Ok(())
}

async fn seeds(dir: &DataDir, names: &[VolumeName], seeds: &[VolumeName]) -> anyhow::Result<Vec<(VolumeName, Volume)>> {
    ensure!(seeds.is_empty() || seeds.len() == names.len(), "give --seed once for each volume, in their order");
    let mut found = Vec::new();
    for (name, seed) in names.iter().zip(seeds) {
        ensure!(!names.contains(seed), "volume {seed} cannot be both a seed and a standby; write NEW_NAME={seed}");
        let volume = connect(dir, &locate(dir, std::slice::from_ref(seed)).await?).remove(0);
        found.push((name.clone(), volume));
    }
    Ok(found)
}

impl Follower {
    /// Ends with a rewind, or when a promotion begins.
    async fn run(&self, group: Vec<Placement>) -> anyhow::Result<()> {
        if !Stage::of(&group).has_ended() {
            let (volumes, names) = (connect(&self.dir, &group), names(&group));
            let mut members = Vec::new();
            for (volume, placement) in volumes.iter().zip(&group) {
                let Some(record) = &placement.standby else { bail!("volume {} is not a standby", placement.name) };
                let volume = match self.seeds.iter().find(|(name, _)| *name == placement.name) {
                    Some((_, seed)) => volume.clone().with_seed(seed.clone()),
                    None => volume.clone(),
                };
                members.push((volume, sources::pinned(record)));
            }
            let refusal = tokio::select! {
                refusal = ballast_standby::follow(&self.settings, members, &self.options) => refusal,
                result = self.watch(&volumes, &names) => return result,
            };
            if !locate(&self.dir, &names).await.is_ok_and(|now| Stage::of(&now).has_ended()) {
                return Err(refusal.into());
            }
        }
        self.log.set("stopped, because the standby is promoted");
        Ok(())
    }

    /// Prints the state, and expands the volumes. It returns only when a rewind has ended.
    async fn watch(&self, volumes: &[Volume], names: &[VolumeName]) -> anyhow::Result<()> {
        loop {
            tokio::time::sleep(2 * POLL).await;
            let status = match self.expand(volumes, names).await {
                Ok(status) if status.until_ms == self.options.until_ms => status,
                // It still describes the previous command.
                Ok(_) => continue,
                Err(error) => {
                    self.log.set(&error.to_string());
                    continue;
                }
            };
            if let Some(instant_ms) = status.rewound_ms {
                let promote = command(&self.dir, &format!("standby promote {} --rewound", names[0]));
                self.log.set(&format!("rewound to {}; to serve that state, run `{promote}`", rfc3339(instant_ms)));
                return Ok(());
            }
            if let (Some(problem), Some(_)) = (&status.problem, status.until_ms)
                && matches!(problem.cause, Cause::TooEarly | Cause::NoBackup | Cause::Damaged)
            {
                bail!("{}; choose another time, or follow again without --to", problem.message);
            }
            self.log.set(&describe(&status));
        }
    }

    /// Returns the status that has asked for the expansions, if any.
    async fn expand(&self, volumes: &[Volume], names: &[VolumeName]) -> anyhow::Result<Status> {
        let status = ballast_standby::status(volumes).await?;
        for (name, needed) in names.iter().zip(&status.needed_bytes) {
            if let Some(bytes) = *needed {
                ask(&self.dir, &Request::GrowVolume { name: name.clone(), bytes }).await?;
                self.log.set(&format!("expanded volume {name} to {}", ByteSize(bytes)));
            }
        }
        Ok(status)
    }
}

/// It has no instant, so that steady progress prints nothing.
fn describe(status: &Status) -> String {
    match (&status.problem, status.percent) {
        (Some(problem), _) if problem.cause != Cause::TooSmall => problem.message.clone(),
        (_, Some(percent)) => format!("downloading a whole backup, {} %", percent / 10 * 10),
        _ if status.until_ms.is_some() => String::from("rewinding"),
        _ if status.newest_ms.is_none() => String::from("downloading the first backup"),
        _ => String::from("following"),
    }
}
