//! Creating and opening pools, from paths or from open devices.

use std::path::PathBuf;
use std::sync::Arc;

use ballast_api::PoolId;

use super::Pool;
use crate::admin::{create, initialize, inspect, open};
use crate::device::labels::has_mirrors;
use crate::device::{Device, FileDevice, Overlay};
use crate::error::PoolError;
use crate::format::BLOCK;
use crate::invariant::Monitor;
use crate::state::DamagedTails;
use crate::types::{OpenOptions, PoolConfig};

impl Pool {
    /// Creates a pool. Refuses devices that hold data. Missing files are created sparse.
    pub fn create(config: &PoolConfig) -> Result<PoolId, PoolError> {
        let mut devices: Vec<Arc<dyn Device>> = Vec::new();
        for device in &config.devices {
            let name = device.path.display().to_string();
            create::create_file(device).map_err(|e| PoolError::io(&name, "create", e))?;
            let file =
                FileDevice::open(&device.path, Default::default()).map_err(|e| PoolError::io(&name, "open", e))?;
            devices.push(Arc::new(file));
        }
        Self::create_on(&devices, config)
    }

    /// Like [`Pool::create`], with open devices. The paths in `config` are ignored.
    pub fn create_on(devices: &[Arc<dyn Device>], config: &PoolConfig) -> Result<PoolId, PoolError> {
        create::create_on(devices, config)
    }

    /// Opens the pool on the devices of `config`, or creates it if all of them are blank or missing. An
    /// interrupted creation starts again. If all devices of a pool are present and others are blank or
    /// missing, those are added permanently, in the order given, with the journal and metadata sizes of
    /// `config`. Any other case fails as [`Pool::open`] or [`Pool::create`] does; nothing is wiped.
    pub fn open_or_create(config: &PoolConfig, options: OpenOptions) -> Result<Pool, PoolError> {
        Opener::ALONE.open_or_create(config, options)
    }

    /// Like [`Pool::open_or_create`], with open devices. The paths in `config` are ignored.
    pub fn open_or_create_on(
        devices: Vec<Arc<dyn Device>>,
        config: &PoolConfig,
        options: OpenOptions,
    ) -> Result<Pool, PoolError> {
        Opener::ALONE.open_or_create_on(devices, config, options)
    }

    /// Locks a pool's devices, recovers it and starts its threads. The order of the paths does not
    /// matter. A mirror leg that cannot be opened is tolerated if its mirror can run without it.
    pub fn open(paths: &[PathBuf], options: OpenOptions) -> Result<Pool, PoolError> {
        Opener::ALONE.open(paths, options)
    }

    /// Like [`Pool::open`], with open devices.
    pub fn open_on(devices: Vec<Arc<dyn Device>>, options: OpenOptions) -> Result<Pool, PoolError> {
        Opener::ALONE.open_on(devices, options)
    }

    /// Opens a stopped pool without writing to its devices. The pool is manual, and all changes,
    /// including those of recovery, stay in memory.
    pub fn open_in_memory(paths: &[PathBuf]) -> Result<Self, PoolError> {
        let overlays = inspect::open_read_only(paths)?.into_iter().map(|device| Arc::new(Overlay::new(device)) as _);
        Self::open_on(overlays.collect(), OpenOptions { manual: true, ..OpenOptions::default() })
    }
}

/// Opens pools, with one treatment of log entries whose payload is damaged in the journal's last batch.
#[derive(Clone, Copy, Debug)]
pub struct Opener(DamagedTails);

impl Opener {
    /// Drops those entries, as the functions of [`Pool`] do.
    pub(super) const ALONE: Self = Self(DamagedTails::Cut);
    /// Keeps them. The caller must end each [doubt](crate::Replica::doubtful_from) before it uses that log.
    pub const WITH_PEERS: Self = Self(DamagedTails::Keep);

    pub(super) fn open_or_create(self, config: &PoolConfig, options: OpenOptions) -> Result<Pool, PoolError> {
        initialize::check_count(config.devices.len())?;
        let paths: Vec<PathBuf> = config.devices.iter().map(|device| device.path.clone()).collect();
        let file = |path: &PathBuf| -> Result<Arc<dyn Device>, PoolError> {
            let failed = |error| PoolError::io(&path.display().to_string(), "open", error);
            let device = FileDevice::open(path, options.io).map_err(failed)?;
            // Opening succeeds even on a dead disk, so test it with a read.
            if device.len() >= BLOCK {
                device.read_at(0, &mut [0; BLOCK as usize]).map_err(failed)?;
            }
            Ok(Arc::new(device))
        };
        let open = |paths: &[&PathBuf]| paths.iter().map(|path| file(path)).collect::<Result<Vec<_>, PoolError>>();
        let (absent, present): (Vec<_>, Vec<_>) = config.devices.iter().partition(|device| create::is_absent(device));
        let present: Vec<&PathBuf> = present.into_iter().map(|device| &device.path).collect();
        let opened = match open(&present) {
            Ok(opened) => opened,
            Err(failed) => {
                // A mirrored pool may open without a dead disk, and still accept new ones.
                let opened: Vec<_> = present.into_iter().filter_map(|path| file(path).ok()).collect();
                if !absent.is_empty() || !has_mirrors(&opened) {
                    return self.open(&paths, options);
                }
                return match self.open_or_create_on(opened, config, options) {
                    Err(PoolError::DeviceMissing { .. }) => Err(failed),
                    result => result,
                };
            }
        };
        if !absent.is_empty() && !create::accepts_new_files(&opened, options.lost_sides)? {
            return self.open(&paths, options);
        }
        drop(opened);
        for device in absent {
            let name = device.path.display().to_string();
            create::create_file(device).map_err(|e| PoolError::io(&name, "create", e))?;
        }
        self.open_or_create_on(open(&paths.iter().collect::<Vec<_>>())?, config, options)
    }

    fn open_or_create_on(
        self,
        devices: Vec<Arc<dyn Device>>,
        config: &PoolConfig,
        options: OpenOptions,
    ) -> Result<Pool, PoolError> {
        create::create_or_grow(&devices, config, options.lost_sides)?;
        self.open_on(devices, options)
    }

    /// See [`Pool::open`].
    pub fn open(self, paths: &[PathBuf], options: OpenOptions) -> Result<Pool, PoolError> {
        let mut devices: Vec<Arc<dyn Device>> = Vec::new();
        let mut failed = None;
        for path in paths {
            match FileDevice::open(path, options.io) {
                Ok(device) => devices.push(Arc::new(device)),
                Err(e) => failed = failed.or_else(|| Some(PoolError::io(&path.display().to_string(), "open", e))),
            }
        }
        match failed {
            Some(failed) if !has_mirrors(&devices) => Err(failed),
            Some(failed) => {
                tracing::warn!(%failed, "a device of a pool with mirrors is missing");
                match self.open_on(devices, options) {
                    Err(PoolError::DeviceMissing { .. }) => Err(failed),
                    result => result,
                }
            }
            None => self.open_on(devices, options),
        }
    }

    /// See [`Pool::open_on`].
    pub fn open_on(self, devices: Vec<Arc<dyn Device>>, options: OpenOptions) -> Result<Pool, PoolError> {
        let monitor = Monitor::new(&options.name);
        Pool::start(open::open(devices, options, self.0)?, monitor)
    }
}
