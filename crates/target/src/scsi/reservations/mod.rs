//! Reservations of a logical unit: PERSISTENT RESERVE IN/OUT (SPC-4 section 5.13) and
//! RESERVE/RELEASE (SPC-2 section 5.5.1).
//!
//! Each logical unit has one [`Reservations`], shared by all sessions. `state` holds the persistent
//! state and the service actions, `conflict` the conflict rules, and `parameters` the wire formats.
//!
//! Invariants:
//! * A change takes effect, and is acknowledged, only after the device has stored it
//!   ([`BlockDevice::save_state`]; for a volume, in its Raft log). A new target therefore starts
//!   with every acknowledged change. A target restart is not a power loss: persistent reservations
//!   survive it with or without APTPL, and so do their unreported unit attentions.
//! * If the outcome of a save is unknown, because the Raft group lost its quorum, the in-memory
//!   state is saved again before the next change, read or write. A later target would otherwise
//!   enforce a change that this one has ignored.
//! * No block is read or written before the stored state has been loaded.
//! * RESERVE ends with its I_T nexus, so a restarted target has no such reservation. Initiators
//!   detect this from their unit attention.

mod conflict;
mod parameters;
mod state;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ballast_client::{BlockDevice, DeviceError};
use bytes::Bytes;
use tokio::sync::OnceCell;

use self::conflict::{Access, conflicts, required_access};
use self::parameters::{ReserveOut, parse};
use self::state::{Refusal, ReservationAttention, State};
use super::command::{Command, ReserveIn};
use super::port::InitiatorPort;
use super::sense::{Sense, SenseKey, code, device_error};
use super::{Completion, Status};

/// Format version, stored as the first byte of the state.
const FORMAT_VERSION: u8 = 1;

/// The reservations of one logical unit.
#[derive(Debug, Default)]
pub struct Reservations {
    inner: Mutex<Inner>,
    /// A reservation, a unit attention or a failed save exists, so commands cannot take the fast path.
    needs_check: AtomicBool,
    loaded: OnceCell<()>,
    /// Held from the validation of a change until it is stored.
    changing: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Inner {
    state: State,
    /// The holder of the SPC-2 reservation (RESERVE).
    reserved: Option<InitiatorPort>,
    /// A save has failed, and may still take effect.
    is_in_doubt: bool,
}

impl Reservations {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        // Every update is a single step, so a poisoned lock still guards a consistent state.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies `change` and recomputes `needs_check`.
    fn change<R>(&self, change: impl FnOnce(&mut Inner) -> R) -> R {
        let mut inner = self.lock();
        let result = change(&mut inner);
        let needs_check = inner.state.reservation.is_some()
            || inner.state.has_attentions()
            || inner.reserved.is_some()
            || inner.is_in_doubt;
        self.needs_check.store(needs_check, Ordering::Release);
        result
    }

    /// Loads the state that the previous target stored.
    pub(crate) async fn load<D: BlockDevice>(&self, device: &D) -> Result<(), DeviceError> {
        let load = async {
            let stored = device.load_state().await?;
            let state = decode(&stored)?;
            self.change(|inner| inner.state = state);
            Ok(())
        };
        self.loaded.get_or_try_init(|| load).await.copied()
    }

    /// Admits or refuses a command. A unit attention takes precedence over a conflict.
    pub(super) async fn admit<D: BlockDevice>(
        &self,
        device: &D,
        port: &InitiatorPort,
        command: &Command,
    ) -> Result<(), Completion> {
        let access = required_access(command);
        if matches!(access, Access::Read | Access::Write | Access::Reservation) && !self.loaded.initialized() {
            self.load(device).await.map_err(|error| device_error(&error))?;
        }
        if access == Access::Unrestricted || !self.needs_check.load(Ordering::Acquire) {
            return Ok(());
        }
        if matches!(access, Access::Read | Access::Write) && self.lock().is_in_doubt {
            let _changing = self.changing.lock().await;
            Box::pin(self.resolve_doubt(device)).await.map_err(|error| device_error(&error))?;
        }
        if let Some(sense) = self.take_attention(port) {
            return Err(Completion::check(sense));
        }
        let inner = self.lock();
        let reserved = inner.reserved.as_ref().is_some_and(|holder| holder != port);
        if (reserved && access != Access::Reservation) || conflicts(&inner.state, port, access) {
            return Err(Completion::conflict());
        }
        Ok(())
    }

    /// Takes the next unit attention for `port`. This target reports it once. The next target may
    /// report it again, because its removal is stored only with the next change.
    pub(super) fn take_attention(&self, port: &InitiatorPort) -> Option<Sense> {
        if !self.needs_check.load(Ordering::Acquire) {
            return None;
        }
        let code = match self.change(|inner| inner.state.take_attention(port))? {
            ReservationAttention::ReservationsPreempted => code::RESERVATIONS_PREEMPTED,
            ReservationAttention::ReservationsReleased => code::RESERVATIONS_RELEASED,
            ReservationAttention::RegistrationsPreempted => code::REGISTRATIONS_PREEMPTED,
        };
        Some(Sense::new(SenseKey::UnitAttention, code))
    }

    /// PERSISTENT RESERVE IN.
    pub(super) async fn report<D: BlockDevice>(&self, device: &D, what: ReserveIn, allocation: u32) -> Completion {
        // Report only a state that is known to be stored.
        let _changing = self.changing.lock().await;
        if let Err(error) = self.resolve_doubt(device).await {
            return device_error(&error);
        }
        let inner = self.lock();
        if inner.reserved.is_some() {
            return Completion::conflict();
        }
        Completion::parameters(parameters::report(&inner.state, what), allocation)
    }

    /// PERSISTENT RESERVE OUT.
    pub(super) async fn service<D: BlockDevice>(
        &self,
        device: &D,
        port: &InitiatorPort,
        (action, scope_and_type, length): (u8, u8, u32),
        list: &[u8],
    ) -> Completion {
        let out = match parse(action, scope_and_type, length, list) {
            Ok(out) => out,
            Err(sense) => return Completion::check(sense),
        };
        let _changing = self.changing.lock().await;
        if let Err(error) = self.resolve_doubt(device).await {
            return device_error(&error);
        }
        let mut new = {
            let inner = self.lock();
            if inner.reserved.is_some() {
                return Completion::conflict();
            }
            inner.state.clone()
        };
        let mut abort = Vec::new();
        let done = match out {
            ReserveOut::Register(params) => new.register(port, &params),
            ReserveOut::Reserve { key, kind } => new.reserve(port, key, kind),
            ReserveOut::Release { key, kind } => new.release(port, key, kind),
            ReserveOut::Clear { key } => new.clear(port, key),
            ReserveOut::Move(params) => new.register_and_move(port, &params),
            ReserveOut::Preempt { key, victims, kind, abort: aborting } => new
                .preempt(port, key, victims, kind)
                .map(|preempted| abort = if aborting { preempted } else { Vec::new() }),
        };
        match done {
            Ok(()) => {}
            Err(Refusal::Conflict) => return Completion::conflict(),
            Err(Refusal::Sense(sense)) => return Completion::check(sense),
        }
        if self.lock().state != new {
            if let Err(error) = device.save_state(encode(&new)).await {
                self.change(|inner| inner.is_in_doubt = true);
                return device_error(&error);
            }
            self.change(|inner| inner.state = new);
        }
        Completion { abort, ..Completion::good() }
    }

    /// Saves the in-memory state again if the outcome of the last save is unknown. Fails if another target has taken over, and
    /// may have changed the state. The caller holds `changing`.
    async fn resolve_doubt<D: BlockDevice>(&self, device: &D) -> Result<(), DeviceError> {
        if self.lock().is_in_doubt {
            let state = encode(&self.lock().state);
            device.save_state(state).await?;
            self.change(|inner| inner.is_in_doubt = false);
            return Ok(());
        }
        // The leader checks the epoch of any query. Damage to that block is no concern here.
        match device.extents(0, 512).await {
            Err(error @ (DeviceError::Fenced | DeviceError::Unavailable(_))) => Err(error),
            _ => Ok(()),
        }
    }

    /// RESERVE(6), RESERVE(10).
    pub(super) async fn reserve<D: BlockDevice>(&self, device: &D, port: &InitiatorPort) -> Completion {
        let _blocks_registrations = self.changing.lock().await;
        if let Err(error) = self.resolve_doubt(device).await {
            return device_error(&error);
        }
        self.change(|inner| {
            let free = inner.reserved.as_ref().is_none_or(|holder| holder == port);
            if !free || !inner.state.registrations.is_empty() {
                return Completion::conflict();
            }
            inner.reserved = Some(port.clone());
            Completion::good()
        })
    }

    /// RELEASE(6), RELEASE(10). Has no effect unless `port` holds the reservation.
    pub(super) fn release(&self, port: &InitiatorPort) -> Completion {
        self.change(|inner| {
            let released = inner.reserved.take_if(|holder| holder == port).is_some();
            if released || inner.state.registrations.is_empty() { Completion::good() } else { Completion::conflict() }
        })
    }

    /// Handles a logical unit reset, which releases RESERVE but no persistent reservation.
    pub fn reset(&self) {
        self.change(|inner| inner.reserved = None);
    }

    /// Releases the RESERVE of `port`, whose session has ended.
    pub fn nexus_lost(&self, port: &InitiatorPort) {
        self.change(|inner| _ = inner.reserved.take_if(|holder| holder == port));
    }
}

impl Completion {
    /// RESERVATION CONFLICT.
    fn conflict() -> Self {
        Self { status: Status::ReservationConflict, ..Self::good() }
    }
}

fn encode(state: &State) -> Bytes {
    let mut out = vec![FORMAT_VERSION];
    // Writing to a Vec cannot fail, and the type has nothing that postcard refuses.
    out.extend(postcard::to_stdvec(state).unwrap_or_default());
    out.into()
}

fn decode(stored: &[u8]) -> Result<State, DeviceError> {
    let unknown = |why: String| {
        DeviceError::Internal(format!("the volume's reservations cannot be read ({why}); serve it with a newer target"))
    };
    match stored.split_first() {
        None => Ok(State::default()),
        Some((&FORMAT_VERSION, rest)) => postcard::from_bytes(rest).map_err(|error| unknown(error.to_string())),
        Some((form, _)) => Err(unknown(format!("form {form}"))),
    }
}
