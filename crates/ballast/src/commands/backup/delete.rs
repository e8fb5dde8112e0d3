//! `ballast backup delete`

use anyhow::{anyhow, ensure};
use ballast_backup::{BackupName, Deleted, Repository};
use ballast_local::size::ByteSize;
use serde::Serialize;

use super::progress::Bar;
use crate::cli::repository::DeleteArgs;
use crate::output::{Format, progress, show};

#[derive(Serialize)]
struct Outcome {
    name: BackupName,
    #[serde(flatten)]
    deleted: Deleted,
    /// The bucket keeps deleted objects, so no space was freed.
    versioned: bool,
}

pub(super) async fn run(args: DeleteArgs) -> anyhow::Result<()> {
    let repository = Repository::open(&args.repository.settings()?).await?;
    let mut outcomes = Vec::new();
    let result = async {
        for name in args.names {
            let bar = Bar::new();
            let deleted = repository.delete(&name, &|progress| bar.update(progress)).await;
            drop(bar);
            let deleted = deleted.map_err(|error| anyhow!("cannot delete backup {name}: {error}"))?;
            if args.output == Format::Table {
                report(&name, &deleted);
            }
            outcomes.push(Outcome { name, deleted, versioned: repository.keeps_versions() });
        }
        if args.output == Format::Table && repository.keeps_versions() {
            progress("the bucket is versioned: space is freed only when a lifecycle rule expires noncurrent versions");
        }
        anyhow::Ok(())
    }
    .await;
    // Scripts learn what was deleted before a failure, too.
    show(&outcomes, args.output, |_| String::new())?;
    result?;
    let unknown: Vec<&str> =
        outcomes.iter().filter(|each| !each.deleted.existed).map(|each| each.name.as_str()).collect();
    ensure!(unknown.is_empty(), "backup {} not found", unknown.join(", "));
    Ok(())
}

fn report(name: &BackupName, deleted: &Deleted) {
    let freed = ByteSize(deleted.freed_bytes);
    if deleted.existed {
        progress(&format!("backup {name} deleted; {freed} freed"));
    } else if deleted.freed_bytes > 0 {
        progress(&format!("finished the cleanup of an earlier deletion; {freed} freed"));
    }
    if let Some(reason) = &deleted.deferred {
        progress(&format!("some space was not reclaimed, and a later deletion will try again: {reason}"));
    }
}
