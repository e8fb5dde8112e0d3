//! Adding devices and replacing mirror legs in an open pool.

use std::path::Path;
use std::sync::{Arc, PoisonError};

use super::Pool;
use crate::admin::add_device::online;
use crate::admin::create::{create_file, is_absent};
use crate::background::resilver;
use crate::device::labels::lock;
use crate::device::{Device, FileDevice, PoolDevice};
use crate::error::{PoolError, Result};
use crate::types::DeviceConfig;

impl Pool {
    /// Adds devices, or mirrors of them, while the pool is in use. Appends pause briefly. Missing files
    /// are created if they have a size. Devices that are not blank are refused. Every later opening
    /// needs the new devices.
    pub fn add_devices(&self, devices: &[DeviceConfig]) -> Result<(), PoolError> {
        // Otherwise the clean-up below could delete a file that a concurrent call is adding.
        let _exclusive = self.inner.adding_devices.lock().unwrap_or_else(PoisonError::into_inner);
        let io = self.engine().options.io;
        let absent: Vec<&DeviceConfig> = devices.iter().filter(|device| is_absent(device)).collect();
        let open = |device: &DeviceConfig| -> Result<Arc<dyn Device>> {
            let name = device.path.display().to_string();
            create_file(device).map_err(|e| PoolError::io(&name, "create", e))?;
            Ok(Arc::new(FileDevice::open(&device.path, io).map_err(|e| PoolError::io(&name, "open", e))?))
        };
        let opened: Result<Vec<_>> = devices.iter().map(open).collect();
        let before = self.engine().devices.len();
        let added = opened.and_then(|opened| self.add_exclusively(opened));
        // Keep the new files if the pool uses one of them, or has faulted and may have recorded one.
        let untouched = self.engine().devices.len() == before && !self.engine().state().health().is_faulted();
        if added.is_err() && untouched {
            absent.into_iter().for_each(|device| drop(std::fs::remove_file(&device.path)));
        }
        added
    }

    /// Like [`Pool::add_devices`], with open devices.
    pub fn add_devices_on(&self, devices: Vec<Arc<dyn Device>>) -> Result<(), PoolError> {
        let _exclusive = self.inner.adding_devices.lock().unwrap_or_else(PoisonError::into_inner);
        self.add_exclusively(devices)
    }

    fn add_exclusively(&self, devices: Vec<Arc<dyn Device>>) -> Result<()> {
        let engine = self.engine();
        let devices: Vec<Arc<PoolDevice>> =
            devices.into_iter().map(|device| Arc::new(PoolDevice::new(device))).collect();
        for (at, device) in devices.iter().enumerate() {
            if let Err(error) = lock(device) {
                devices[..at].iter().for_each(|device| drop(device.raw().unlock()));
                return Err(error);
            }
        }
        let before = engine.devices.len();
        let added = online::add_devices(engine, &devices);
        if added.is_err() && engine.devices.len() == before {
            devices.iter().for_each(|device| drop(device.raw().unlock()));
        }
        added.and_then(|()| self.inner.background.start_space_thread(engine))
    }

    /// Replaces a mirror leg while the pool is in use. `device` is the mirror's position in
    /// [`PoolStats::devices`](crate::PoolStats::devices), and `leg` the leg's position in the mirror. The new device must
    /// be blank, and at least as large as the part of the old one that is used. The old leg is released at once, even if
    /// it is healthy, so the mirror has one leg less until the resilver completes.
    pub fn replace_leg(&self, device: usize, leg: usize, path: &Path) -> Result<(), PoolError> {
        let new = FileDevice::open(path, self.engine().options.io);
        let new = new.map_err(|e| PoolError::io(&path.display().to_string(), "open", e))?;
        self.replace_leg_on(device, leg, Arc::new(new))
    }

    /// Like [`Pool::replace_leg`], with an open device.
    pub fn replace_leg_on(&self, device: usize, leg: usize, new: Arc<dyn Device>) -> Result<(), PoolError> {
        resilver::replace_leg(self.engine(), device, leg, new)
    }
}
