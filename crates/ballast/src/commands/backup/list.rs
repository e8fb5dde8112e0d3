//! `ballast backup list`

use anyhow::ensure;
use ballast_backup::volume::SnapshotInfo;
use ballast_backup::{BackupName, Listing, Repository};
use ballast_local::size::ByteSize;
use serde::Serialize;

use crate::cli::repository::ListArgs;
use crate::output::show;

/// The columns that names and volumes share, out of 100.
const TEXT_COLUMNS: usize = 44;
const MAX_VOLUME_COLUMNS: usize = 24;

/// `--output json`
#[derive(Default, Serialize)]
struct Report {
    #[serde(flatten)]
    listing: Listing,
    /// The listed backups whose data an earlier read has found damaged.
    with_damaged_data: Vec<BackupName>,
}

pub(super) async fn run(args: ListArgs) -> anyhow::Result<()> {
    let repository = Repository::open(&args.repository.settings()?).await?;
    let (mut listing, mut with_damaged_data) = (repository.list().await?, repository.damaged_backups().await?);
    if let Some(volume) = &args.volume {
        let wanted = |snapshot: &SnapshotInfo| snapshot.volume_name == *volume || snapshot.volume_id == *volume;
        listing.backups.retain(|backup| wanted(&backup.snapshot));
        listing.incomplete.retain(|backup| wanted(&backup.snapshot));
    }
    with_damaged_data.retain(|name| listing.backups.iter().any(|backup| backup.name == *name));
    let unlisted = listing.damaged.len();
    show(&Report { listing, with_damaged_data }, args.output, table)?;
    ensure!(unlisted == 0, "the list lacks {unlisted} damaged backup(s)");
    Ok(())
}

/// Escapes text from a repository, so that it cannot control the terminal.
pub(super) fn printable(text: &str) -> String {
    text.chars()
        .map(
            |each| {
                if each == ' ' || each.is_ascii_graphic() {
                    each.to_string()
                } else {
                    each.escape_default().to_string()
                }
            },
        )
        .collect()
}

fn table(Report { listing, with_damaged_data }: &Report) -> String {
    let mut rows = vec![["NAME", "VOLUME", "TAKEN (UTC)", "TYPE", "SIZE", "UPLOADED"].map(str::to_owned)];
    for backup in &listing.backups {
        let kind = match (backup.content(), &backup.base_snapshot_id) {
            _ if with_damaged_data.contains(&backup.name) => "DAMAGED",
            (Some(_), _) => "export",
            (None, Some(_)) => "incremental",
            (None, None) => "full",
        };
        rows.push(row(&backup.name, &backup.snapshot, kind, ByteSize(backup.uploaded_bytes).to_string()));
    }
    for backup in &listing.incomplete {
        rows.push(row(&backup.name, &backup.snapshot, "incomplete", "-".to_owned()));
    }
    let volumes = rows.iter().map(|row| row[1].len()).max().unwrap_or(0);
    let fitting = rows.iter().map(|row| row[0].len()).filter(|len| len + volumes <= TEXT_COLUMNS - 2);
    let names = fitting.max().unwrap_or(0);
    let mut text = String::new();
    for [mut name, volume, taken, kind, size, uploaded] in rows {
        // A name is needed in full for the other commands, so a long one gets a line of its own.
        if name.len() > names {
            text += &format!("{}\n", std::mem::take(&mut name));
        }
        text += &format!("{name:names$}  {volume:volumes$}  {taken:16}  {kind:11} {size:>11} {uploaded:>11}\n");
    }
    for damage in &listing.damaged {
        text += &format!("damaged: {damage}\n");
    }
    text
}

fn row(name: &BackupName, snapshot: &SnapshotInfo, kind: &str, uploaded: String) -> [String; 6] {
    let mut volume = printable(&snapshot.volume_name);
    if volume.len() > MAX_VOLUME_COLUMNS {
        volume.replace_range(MAX_VOLUME_COLUMNS - 3.., "...");
    }
    let taken = i64::try_from(snapshot.taken_ms).ok().and_then(|time| jiff::Timestamp::from_millisecond(time).ok());
    let taken = taken.map_or_else(|| "-".to_owned(), |time| time.strftime("%Y-%m-%d %H:%M").to_string());
    [name.to_string(), volume, taken, kind.to_owned(), ByteSize(snapshot.size).to_string(), uploaded]
}

#[cfg(test)]
mod tests {
    use ballast_backup::BackupInfo;

    use super::*;

    #[test]
    fn the_table_fits_and_keeps_names_whole() {
        let backup = |name: &str, volume: &str| BackupInfo {
            name: name.parse().unwrap(),
            snapshot: SnapshotInfo {
                volume_id: "v".to_owned(),
                volume_name: volume.to_owned(),
                snapshot_id: "s".to_owned(),
                snapshot_name: "s".to_owned(),
                taken_ms: 86_400_000,
                size: (1 << 40) - (1 << 29),
            },
            labels: Default::default(),
            created_ms: 0,
            base_snapshot_id: Some("b".to_owned()),
            data_bytes: 0,
            uploaded_bytes: (1 << 30) - 1,
        };
        let mut backups: Vec<_> = (1..=100).map(|len| backup(&"n".repeat(len), "db")).collect();
        backups.push(backup("escape", &"\u{1b}[2J\u{202e}\n".repeat(20)));
        let mut report = Report { listing: Listing { backups, ..Listing::default() }, ..Report::default() };
        report.with_damaged_data.push("escape".parse().unwrap());
        let (text, listing) = (table(&report), report.listing);
        assert!(text.lines().all(|line| line.len() <= 100 && printable(line) == line), "{text}");
        for backup in &listing.backups {
            assert!(text.split_whitespace().any(|word| word == backup.name.as_str()), "{text}");
        }
        assert_eq!(text.matches("1970-01-02 00:00  incremental").count(), 100);
        assert!(text.lines().any(|line| line.starts_with("escape") && line.contains("DAMAGED")), "{text}");
    }
}
