//! Replaces mirror legs across a restart.
//!
//! The caller states which devices the pool should have, in order, and which are leaving. It may repeat
//! that at every start. A leaving leg is opened only if it was current when the pool last ran, so that
//! its label shows whether the other legs missed writes. Each new device is then put in its place in
//! the open pool. A replacement that cannot be done yet is retried.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Opener, Pool};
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

/// A device's label, if it is readable.
fn label(path: &Path) -> Option<Label> {
    let device = FileDevice::open_read_only(path).ok()?;
    read_label(&PoolDevice::new(Arc::new(device))).ok()
}

/// Whether the newest label of a leg's mirror lists the leg as current. Otherwise the mirror has
/// continued without it.
fn is_needed(own: &Label, all: &[Label]) -> bool {
    let Some(mirror) = &own.mirror else { return false };
    let same = all.iter().filter_map(|label| label.mirror.as_ref()).filter(|other| other.id == mirror.id);
    let newest = same.max_by_key(|other| other.generation);
    newest.is_some_and(|newest| newest.legs.iter().any(|leg| leg.id == own.device && leg.is_current()))
}

fn has_name(path: &Path, name: &str) -> bool {
    path.display().to_string() == name
}

impl Opener {
    /// See [`Pool::open_replacing`].
    pub fn open_replacing(
        self,
        config: &PoolConfig,
        leaving: &[PathBuf],
        options: OpenOptions,
    ) -> Result<Pool, PoolError> {
        let old: Vec<PathBuf> =
            config.devices.iter().filter(|device| !is_new(device)).map(|device| device.path.clone()).collect();
        // If the leaving devices are blank too, there is no pool yet.
        let is_first = old.is_empty() && leaving.iter().all(|path| matches!(label_of(path), Ok(None)));
        if leaving.is_empty() || is_first {
            return self.open_or_create(config, options);
        }
        // A leg that `lost_sides` would give up may be among the leaving devices.
        let missing = match self.open(&old, OpenOptions { lost_sides: false, ..options.clone() }) {
            Err(error) => error,
            opened => return opened,
        };
        let all: Vec<Label> = old.iter().chain(leaving).filter_map(|path| label(path)).collect();
        let needed = leaving.iter().filter(|path| label(path).is_some_and(|own| is_needed(&own, &all)));
        let paths: Vec<PathBuf> = old.iter().chain(needed).cloned().collect();
        // Report what the remaining devices lack, rather than the error of the leaving ones.
        self.open(&paths, options).map_err(|error| {
            tracing::error!(%error, "the pool cannot be opened with the devices that are leaving it either");
            missing
        })
    }
}

impl Pool {
    /// Like [`Pool::open_or_create`], while mirror legs are being replaced. The pool is opened without
    /// the new devices of `config`, and with those in `leaving` that it still needs. Call
    /// [`Pool::replace_leaving`] afterwards to put each new device in its place.
    pub fn open_replacing(config: &PoolConfig, leaving: &[PathBuf], options: OpenOptions) -> Result<Pool, PoolError> {
        Opener::ALONE.open_replacing(config, leaving, options)
    }

    /// Replaces leaving or missing legs with the new devices of `config`, and adds the rest to the
    /// pool. With `legs` legs per mirror, device `n` of `config` is intended for leg `n % legs` of
    /// mirror `n / legs`, or else for a leg of the mirror that its group names. Returns `false` if work remains, and the call must be repeated later.
    pub fn replace_leaving(&self, config: &PoolConfig, leaving: &[PathBuf]) -> Result<bool, PoolError> {
        let devices = self.stats().devices;
        let legs = devices.first().map_or(0, |device| device.sides.len());
        if legs == 0 || leaving.is_empty() {
            return Ok(true);
        }
        let all = || devices.iter().flat_map(|device| &device.sides);
        let mut new: Vec<(usize, &DeviceConfig)> = config
            .devices
            .iter()
            .enumerate()
            .filter(|(_, device)| !all().any(|leg| has_name(&device.path, &leg.name)) && is_new(device))
            .collect();
        let mut complete = true;
        for (place, leg) in all().enumerate() {
            let is_leaving = leaving.iter().any(|path| has_name(path, &leg.name));
            if !is_leaving && !matches!(leg.state, SideState::Out { .. }) {
                continue;
            }
            // A leg that is out has no name, so the other legs of its mirror show which group of `config` is meant.
            let is_beside_sibling = |at: usize| {
                let mut group = config.devices.iter().skip(at / legs * legs).take(legs);
                group.any(|it| devices[place / legs].sides.iter().any(|side| has_name(&it.path, &side.name)))
            };
            let intended = new.iter().position(|(at, _)| *at == place);
            let intended = intended.or_else(|| new.iter().position(|(at, _)| is_beside_sibling(*at)));
            let Some(at) = intended.or_else(|| (is_leaving && !new.is_empty()).then_some(0)) else {
                complete &= !is_leaving;
                continue;
            };
            let (_, device) = new.remove(at);
            let replaced = crate::admin::create::create_file(device)
                .map_err(|e| PoolError::io(&device.path.display().to_string(), "create", e))
                .and_then(|()| self.replace_leg(place / legs, place % legs, &device.path));
            if let Err(error) = replaced {
                // The mirror keeps the old leg, so it is no worse off than before.
                tracing::warn!(%error, old = leg.name, "a side of a mirror is replaced later");
                complete = false;
            }
        }
        if complete && !new.is_empty() {
            self.add_devices(&new.into_iter().map(|(_, device)| device.clone()).collect::<Vec<_>>())?;
        }
        Ok(complete)
    }
}
