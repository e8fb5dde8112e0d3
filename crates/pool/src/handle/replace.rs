//! Replaces mirror legs across a restart.
//!
//! The caller states which devices the pool should have, in order, and which are leaving. It may repeat
//! that at every start. A leaving leg is opened only if it was current when the pool last ran, so that it
//! can tell whether the other legs missed writes. Each new device is then put in its place in the open
//! pool. A replacement that cannot be done yet is retried.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::Pool;
use crate::admin::create::is_absent;
use crate::admin::wipe::label_of;
use crate::device::labels::read_label;
use crate::device::{FileDevice, PoolDevice};
use crate::error::PoolError;
use crate::format::label::Label;
use crate::types::{DeviceConfig, OpenOptions, PoolConfig, SideState};

fn is_new(device: &DeviceConfig) -> bool {
    is_absent(device) || matches!(label_of(&device.path), Ok(None))
}

/// What a device says of itself, when it can be read.
fn label(path: &Path) -> Option<Label> {
    let device = FileDevice::open_read_only(path).ok()?;
    read_label(&PoolDevice::new(Arc::new(device))).ok()
}

/// Whether a side still counts, by the newest label of its mirror: others went on without it otherwise.
fn is_needed(own: &Label, all: &[Label]) -> bool {
    let Some(mirror) = &own.mirror else { return false };
    let same = all.iter().filter_map(|label| label.mirror.as_ref()).filter(|other| other.id == mirror.id);
    let newest = same.max_by_key(|other| other.generation);
    newest.is_some_and(|newest| newest.sides.iter().any(|side| side.id == own.device && side.is_current()))
}

fn is(path: &Path, name: &str) -> bool {
    path.display().to_string() == name
}

impl Pool {
    /// [`Pool::open_or_create`], while sides of mirrors are being replaced. The pool is opened without the new devices of `config`, and
    /// with those in `leaving` that it still needs. Call [`Pool::replace_leaving`] afterwards: it knows which place each one is meant for.
    pub fn open_replacing(config: &PoolConfig, leaving: &[PathBuf], options: OpenOptions) -> Result<Pool, PoolError> {
        let old: Vec<PathBuf> =
            config.devices.iter().filter(|device| !is_new(device)).map(|device| device.path.clone()).collect();
        // Nothing was ever made on those that are leaving: there is no pool yet.
        let is_first = old.is_empty() && leaving.iter().all(|path| matches!(label_of(path), Ok(None)));
        if leaving.is_empty() || is_first {
            return Self::open_or_create(config, options);
        }
        // What was given up for lost may be among those that are leaving.
        let missing = match Self::open(&old, OpenOptions { lost_sides: false, ..options.clone() }) {
            Err(error) => error,
            opened => return opened,
        };
        let all: Vec<Label> = old.iter().chain(leaving).filter_map(|path| label(path)).collect();
        let needed = leaving.iter().filter(|path| label(path).is_some_and(|own| is_needed(&own, &all)));
        let paths: Vec<PathBuf> = old.iter().chain(needed).cloned().collect();
        // What is wrong with those matters less than what the others lack.
        Self::open(&paths, options).map_err(|error| {
            tracing::error!(%error, "the pool cannot be opened with the devices that are leaving it either");
            missing
        })
    }

    /// Puts the new devices of `config` in the places of sides that are leaving, or are missing, and adds what is left. Device `n` of
    /// `config` is meant for side `n % sides` of device `n / sides`. `false`: something is still to be done; ask again later.
    pub fn replace_leaving(&self, config: &PoolConfig, leaving: &[PathBuf]) -> Result<bool, PoolError> {
        let devices = self.stats().devices;
        let sides = devices.first().map_or(0, |device| device.sides.len());
        if sides == 0 || leaving.is_empty() {
            return Ok(true);
        }
        let all = || devices.iter().flat_map(|device| &device.sides);
        let mut new: Vec<(usize, &DeviceConfig)> = config
            .devices
            .iter()
            .enumerate()
            .filter(|(_, device)| !all().any(|side| is(&device.path, &side.name)) && is_new(device))
            .collect();
        let mut complete = true;
        for (place, side) in all().enumerate() {
            let goes = leaving.iter().any(|path| is(path, &side.name));
            if !goes && !matches!(side.state, SideState::Out { .. }) {
                continue;
            }
            let meant = new.iter().position(|(at, _)| *at == place);
            let Some(at) = meant.or_else(|| (goes && !new.is_empty()).then_some(0)) else {
                complete &= !goes;
                continue;
            };
            let (_, device) = new.remove(at);
            let replaced = crate::admin::create::make_file(device)
                .map_err(|e| PoolError::io(&device.path.display().to_string(), "create", e))
                .and_then(|()| self.replace_leg(place / sides, place % sides, &device.path));
            if let Err(error) = replaced {
                // It goes on with the old one: that is as good as before.
                tracing::warn!(%error, old = side.name, "a side of a mirror is replaced later");
                complete = false;
            }
        }
        if complete && !new.is_empty() {
            self.add_devices(&new.into_iter().map(|(_, device)| device.clone()).collect::<Vec<_>>())?;
        }
        Ok(complete)
    }
}
