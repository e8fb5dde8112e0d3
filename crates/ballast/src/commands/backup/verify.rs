//! `ballast backup verify`

use anyhow::ensure;
use ballast_backup::{Repository, Verification};
use ballast_local::backups;
use ballast_local::datadir::DataDir;
use ballast_local::size::ByteSize;

use super::progress::Bar;
use crate::cli::backup::LocalVerifyArgs;
use crate::output::show;

pub(super) async fn run(LocalVerifyArgs { verify: args, dir }: LocalVerifyArgs) -> anyhow::Result<()> {
    let settings = args.repository.settings()?;
    let repository = Repository::open(&settings).await?;
    let names = if args.names.is_empty() { repository.names().await? } else { args.names.clone() };
    let bar = Bar::new();
    let results = repository.verify_existing(&names, &|progress| bar.update(progress)).await?;
    drop(bar);
    let verdicts = Vec::from_iter(results.iter().map(|result| (result.name.as_str(), !result.is_ok())));
    if let Ok(dir) = DataDir::new(&dir.data_dir)
        && let Err(error) = backups::note_verdicts(&dir, &settings.location.to_string(), &verdicts)
    {
        tracing::warn!(%error, "cannot update the backup history in the data directory");
    }
    show(&results, args.output, |results| match results.is_empty() && args.names.is_empty() {
        true => "the repository has no complete backups\n".to_owned(),
        false => results.iter().map(describe).collect(),
    })?;
    let damaged = results.iter().filter(|result| !result.is_ok()).count();
    ensure!(damaged == 0, "{damaged} of {} backups are damaged; create a new backup of each volume", results.len());
    let unknown = args.names.iter().filter(|name| results.iter().all(|result| result.name != **name));
    let unknown: Vec<&str> = unknown.map(|name| name.as_str()).collect();
    ensure!(unknown.is_empty(), "backup {} not found", unknown.join(", "));
    Ok(())
}

fn describe(result: &Verification) -> String {
    if result.is_ok() {
        return format!("{}: ok ({} objects, {})\n", result.name, result.objects, ByteSize(result.bytes));
    }
    let objects: String =
        result.damage.iter().map(|damage| format!("  {}\n    {}\n", damage.object, damage.reason)).collect();
    format!("{}: DAMAGED\n{objects}", result.name)
}
