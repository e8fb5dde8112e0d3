//! `ballast pool create`

use ballast_pool::{Pool, PoolConfig};

use crate::cli::{DeviceArg, PoolCreateArgs};

pub(super) fn run(args: &PoolCreateArgs) -> anyhow::Result<()> {
    let devices = args.devices.iter().map(DeviceArg::config).collect();
    let config = PoolConfig { name: args.name.clone(), devices, sides: args.sides, ..PoolConfig::default() };
    let id = Pool::create(&config)?;
    args.output.message(&format!("pool {} created: {id}", args.name));
    args.output.result(&serde_json::json!({ "name": args.name, "id": id.to_string() }))
}
