//! `ballast pool grow`: adds devices to a running pool.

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
        let dir = DataDir::new(&args.dir.data_dir)?;
        let pools = dir.scan_pools()?;
        let pool = pools.iter().find(|pool| pool.name == args.pool);
        let pool = pool.with_context(|| format!("there is no pool {}; see `ballast pool list`", args.pool))?;
        if let Some((size, first)) = args.size.zip(pool.devices.first()) {
            let path = first.with_file_name(format!("disk-{}.img", pool.devices.len()));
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
