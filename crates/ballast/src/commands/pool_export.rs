//! `ballast pool export`: a raw image of a volume, from a stopped pool.

use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt as _;

use anyhow::{anyhow, bail};
use ballast_replica::export::{ExportError, StoppedReplica};

use crate::cli::PoolExportArgs;
use crate::output::progress;

const SKIP_HINT: &str = "To export what is readable, add --skip-damaged";

pub(super) async fn run(args: PoolExportArgs) -> anyhow::Result<()> {
    let replica = StoppedReplica::open(&args.paths, &args.volume)?;
    match replica.apply_log().await {
        Ok(()) => {}
        Err(error) if args.skip_damaged => progress(&format!("the newest writes are missing: {error}")),
        Err(error) => bail!("{error}. {SKIP_HINT}"),
    }
    let path = args.to.display();
    // An existing file could be one of the pool's own devices.
    let image = File::options().write(true).create_new(true).mode(0o600).open(&args.to);
    let image = image.map_err(|error| anyhow!("cannot create {path}: {error}"))?;
    let written = replica.write_image(&image, args.skip_damaged).await;
    let damaged = match written.inspect_err(|_| _ = fs::remove_file(&args.to)) {
        Err(error @ (ExportError::Damaged(_) | ExportError::Incomplete)) => bail!("{error}. {SKIP_HINT}"),
        other => other?,
    };
    for range in damaged {
        progress(&format!(
            "damaged range exported as zeroes: {} bytes at offset {}",
            range.end - range.start,
            range.start
        ));
    }
    if replica.is_incomplete().await {
        progress(&ExportError::Incomplete.to_string());
    }
    if let Some(range) = replica.unreached() {
        progress(&format!(
            "the rebuild of this replica was interrupted: {} bytes at offset {} are zeroes or outdated, and the rest may \
             lack recent writes",
            range.end - range.start,
            range.start
        ));
    }
    progress(&format!("exported volume {} as of log entry {} to {path}", args.volume, replica.applied_index()));
    Ok(())
}
