//! `ballast pool grow`: adds devices to a running pool.

use std::os::unix::fs::FileTypeExt as _;

use anyhow::Context as _;
use ballast_api::control::{AddDevicesRequest, NewDevice};
use ballast_local::datadir::DataDir;
use ballast_local::rpc::Rpc;
use ballast_local::size::ByteSize;

use crate::cli::PoolGrowArgs;
use crate::output::progress;

pub(super) async fn run(args: PoolGrowArgs) -> anyhow::Result<()> {
    let mut devices: Vec<NewDevice> = args
        .devices
        .iter()
        .map(|device| NewDevice {
            path: device.path.display().to_string(),
            bytes: device.size.map_or(0, |size| size.0),
        })
        .collect();
    // The path of a socket may be valid only while this lives.
    let dir = DataDir::new(&args.dir.data_dir)?;
    let rpc = if let Ok(endpoint) = args.pool.parse::<ballast_rpc::Endpoint>() {
        anyhow::ensure!(
            args.size.is_none(),
            "--size applies only to pools of `ballast up`; use --device PATH,size=SIZE"
        );
        Rpc::at(&args.pool, &endpoint)
    } else {
        anyhow::ensure!(
            devices.is_empty(),
            "pools of `ballast up` keep their devices in the data directory; use --size instead of --device"
        );
        let pools = dir.scan_pools()?;
        let pool = pools.iter().find(|pool| pool.name == args.pool);
        let pool = pool.with_context(|| format!("there is no pool {}; see `ballast pool list`", args.pool))?;
        if let Some(size) = args.size {
            let first = pool.devices.first();
            let first = first.with_context(|| format!("{} has no devices; is its disk mounted?", pool.name))?;
            // Every such pool would then be lost with the data directory's disk.
            anyhow::ensure!(
                !first.metadata().is_ok_and(|device| device.file_type().is_block_device()),
                "{} is on a block device, and cannot grow by a file; add a pool with `ballast up --disk` instead",
                pool.name
            );
            anyhow::ensure!(
                !first.is_symlink(),
                "{} is a link, and a new file would be on another disk than the pool; link the pool's directory instead",
                first.display()
            );
            // The numbers have a gap if the file of an interrupted expansion was removed.
            let mut paths = (pool.devices.len()..=2 * pool.devices.len())
                .map(|number| first.with_file_name(format!("disk-{number}.img")));
            let path = paths.find(|path| !pool.devices.contains(path)).expect("there are more names than devices");
            devices.push(NewDevice { path: path.display().to_string(), bytes: size.0 });
        }
        Rpc::new(&pool.name, dir.socket(&pool.name))
    };
    rpc.add_devices(AddDevicesRequest { devices, ..AddDevicesRequest::default() }).await?;
    match rpc.pool_status().await {
        Ok(status) => {
            let size = ByteSize(status.capacity_bytes);
            progress(&format!("{} now has {} devices and a capacity of {size}", args.pool, status.devices.len()));
        }
        Err(_) => progress(&format!("{} was expanded", args.pool)),
    }
    Ok(())
}
