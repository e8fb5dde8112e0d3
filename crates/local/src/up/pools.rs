//! Creates the pools that the data directory lacks.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use super::disks::{self, Disk};
use super::ownership::check_not_copied;
use super::{UpError, UpOptions};
use crate::datadir::{DataDir, PoolDir};
use crate::parent::SUPERVISOR_PID;
use crate::size::ByteSize;

const DEFAULT_POOLS: u32 = 3;
const DEFAULT_SIZE: ByteSize = ByteSize(10 << 30);

/// The changes to the set of pools.
#[derive(Debug, PartialEq, Eq)]
struct Plan {
    /// Numbers of the pools to create.
    create: Vec<u32>,
    /// Messages for the user.
    notes: Vec<String>,
}

/// Compares the existing pools with the options. Existing pools are never changed.
fn plan(existing: &[PoolDir], initialized: bool, wanted: Option<u32>, size: Option<ByteSize>) -> Plan {
    let existing_count = u32::try_from(existing.len()).unwrap_or(u32::MAX);
    let mut notes = Vec::new();
    let count = match wanted {
        Some(wanted) if wanted < existing_count => {
            notes.push(format!("--pools {wanted}: keeping all {existing_count} pools, because they may hold data"));
            existing_count
        }
        Some(wanted) => wanted,
        // An interrupted first start may have created some of the pools.
        None if existing_count == 0 || !initialized => existing_count.max(DEFAULT_POOLS),
        None => existing_count,
    };
    if let Some(size) = size {
        // A block device has no size here.
        for pool in existing.iter().filter(|pool| ![0, size.0].contains(&pool.bytes)) {
            notes.push(format!(
                "{0} keeps its size of {1}; --pool-size applies only to new pools. To add space, run `ballast \
                 pool grow {0} --size SIZE`",
                pool.name,
                ByteSize(pool.bytes)
            ));
        }
    }
    let free = (0..).filter(|number| existing.iter().all(|pool| pool.number != *number));
    let create = free.take(usize::try_from(count.saturating_sub(existing_count)).unwrap_or(0)).collect();
    Plan { create, notes }
}

/// Creates missing pools and returns all pools. `initialized` is true if an earlier run completed
/// its first start.
pub async fn prepare_pools(dir: &DataDir, initialized: bool, options: &UpOptions) -> Result<Vec<PoolDir>, UpError> {
    prepare_pools_on(dir, initialized, options, &[]).await
}

/// Like [`prepare_pools`], and creates a pool on each block device or directory in `paths` that has none.
pub async fn prepare_pools_on(
    dir: &DataDir,
    initialized: bool,
    options: &UpOptions,
    paths: &[PathBuf],
) -> Result<Vec<PoolDir>, UpError> {
    let existing = dir.scan_pools()?;
    check_not_copied(dir, &existing)?;
    dir.purge_removed_pools()?;
    let absolute = paths.iter().map(|path| disks::absolute(path)).collect::<Result<Vec<_>, _>>();
    let paths = absolute.map_err(|source| UpError::Io { action: "find a --disk", source })?;
    let new_disks = disks::unused(&paths, dir, &existing)?;
    let with_disks = u32::try_from(existing.len() + new_disks.len()).unwrap_or(u32::MAX);
    // Disks replace the default pools.
    let wanted = if paths.is_empty() { options.pools } else { options.pools.max(Some(with_disks)) };
    let plan = plan(&existing, initialized, wanted, options.pool_size);
    for note in &plan.notes {
        (options.progress)(note);
    }
    let total = existing.len() + plan.create.len();
    if let Some(replicas) = options.replicas
        && usize::try_from(replicas).is_ok_and(|replicas| replicas > total)
    {
        return Err(UpError::TooFewPools { replicas, pools: total });
    }
    for pool in existing.iter().filter(|pool| pool.devices.is_empty()) {
        // After the first start, an empty directory may be the mount point of a pool's disk.
        let is_new = !initialized || paths.iter().any(|path| disks::belongs_to(path, dir, pool));
        if is_new && dir.pool(&pool.name).is_dir() {
            create_in_place(dir, pool.number, options).await?;
        } else {
            (options.progress)(&format!(
                "WARNING: {} has no devices; is its disk mounted?",
                dir.pool(&pool.name).display()
            ));
        }
    }
    let mut new_disks = new_disks.into_iter();
    for number in &plan.create {
        create(dir, *number, new_disks.next(), options).await?;
    }
    let pools = dir.scan_pools()?;
    if !plan.create.is_empty() && disks::share_one_disk(&pools) {
        (options.progress)("all pools are on one disk, so their replicas do not protect against its loss; see --disk");
    }
    Ok(pools)
}

async fn create(dir: &DataDir, number: u32, disk: Option<Disk>, options: &UpOptions) -> Result<(), UpError> {
    match disk {
        None => create_sparse(dir.begin_pool(number)?, number, options).await?,
        Some(Disk::Device(device)) => {
            (options.progress)(&format!("creating pool-{number} on {}", device.display()));
            let staged = dir.begin_pool(number)?;
            disks::link_device(&device, &staged)?;
            format(&options.program, number, staged.into()).await?;
        }
        Some(Disk::Directory(directory)) => {
            disks::link_directory(&directory, dir, number)?;
            return create_in_place(dir, number, options).await.inspect_err(|_| disks::unlink_directory(dir, number));
        }
    }
    Ok(dir.finish_pool(number)?)
}

async fn create_in_place(dir: &DataDir, number: u32, options: &UpOptions) -> Result<(), UpError> {
    create_sparse(dir.begin_pool_in_place(number)?, number, options).await?;
    Ok(dir.finish_pool_in_place(number)?)
}

async fn create_sparse(file: PathBuf, number: u32, options: &UpOptions) -> Result<(), UpError> {
    let size = options.pool_size.unwrap_or(DEFAULT_SIZE);
    (options.progress)(&format!("creating pool-{number}, {size} (sparse)"));
    let mut device = OsString::from(file);
    device.push(format!(",size={}", size.0));
    format(&options.program, number, device).await
}

/// Creates one pool in a child process: preallocating its journal takes seconds, and a signal must
/// be able to end that at any point.
async fn format(program: &Path, number: u32, device: OsString) -> Result<(), UpError> {
    let output = tokio::process::Command::new(program)
        .args(["pool", "create", "--name", &format!("pool-{number}"), "--device"])
        .arg(device)
        .env(SUPERVISOR_PID, std::process::id().to_string())
        .stdin(Stdio::null())
        .process_group(0)
        .kill_on_drop(true)
        .output()
        .await
        .map_err(|source| UpError::Io { action: "run `ballast pool create`", source })?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(UpError::CreatePool { number, detail: format!("{} ({})", stderr.trim(), output.status) });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(number: u32) -> PoolDir {
        PoolDir { name: format!("pool-{number}"), number, devices: Vec::new(), bytes: 10 << 30 }
    }

    #[test]
    fn the_first_start_creates_three_pools_by_default() {
        assert_eq!(plan(&[], false, None, None), Plan { create: vec![0, 1, 2], notes: vec![] });
        assert_eq!(plan(&[], false, Some(1), None).create, [0]);
        assert_eq!(plan(&[pool(0)], false, None, None).create, [1, 2]);
    }

    #[test]
    fn later_starts_keep_the_existing_pools() {
        let three = [pool(0), pool(1), pool(2)];
        assert_eq!(plan(&three, true, None, None), Plan { create: vec![], notes: vec![] });
        assert_eq!(plan(&three[..2], true, None, Some(DEFAULT_SIZE)), Plan { create: vec![], notes: vec![] });
        assert_eq!(plan(&three, true, Some(5), None).create, [3, 4]);
        // A pool whose directory was removed leaves a gap, which is filled.
        assert_eq!(plan(&[pool(0), pool(2)], true, Some(3), None).create, [1]);
        let fewer = plan(&three, true, Some(2), None);
        assert_eq!((fewer.create.len(), fewer.notes.len()), (0, 1));
    }

    #[test]
    fn a_new_pool_size_does_not_resize_existing_pools() {
        let plan = plan(&[pool(0), pool(1)], true, Some(3), Some(ByteSize(20 << 30)));
        assert_eq!(plan.create, [2]);
        assert_eq!(plan.notes.len(), 2);
        assert!(plan.notes[0].contains("pool-0 keeps its size of 10 GiB"), "{:?}", plan.notes);
    }
}
