//! A logical unit: a device and its SCSI identity.

use std::sync::Arc;

use ballast_client::{BlockDevice, Geometry};

use super::copy::CopyResults;
use super::reservations::Reservations;

/// The current state of a unit, for admission checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnitState {
    /// Capacity in logical blocks.
    pub blocks: u64,
    /// Writes are refused.
    pub read_only: bool,
}

/// A device and its identity.
#[derive(Debug)]
pub struct LogicalUnit<D> {
    /// The device.
    pub device: Arc<D>,
    /// The target's name; part of the port designators.
    pub target: String,
    /// Identity and initial capacity. [`LogicalUnit::state`] has the current capacity.
    pub geometry: Geometry,
    /// Reservations and registrations.
    pub reservations: Reservations,
    /// Results of EXTENDED COPY commands.
    pub(super) copies: CopyResults,
}

impl<D: BlockDevice> LogicalUnit<D> {
    /// Creates the logical unit of the target named `target`.
    pub fn new(target: String, device: Arc<D>) -> Self {
        let geometry = device.geometry();
        Self { device, target, geometry, reservations: Reservations::default(), copies: CopyResults::default() }
    }

    /// The current capacity and write protection. A volume may grow while it is in use.
    pub fn state(&self) -> UnitState {
        UnitState { blocks: self.device.blocks512(), read_only: self.device.read_only() }
    }
}
