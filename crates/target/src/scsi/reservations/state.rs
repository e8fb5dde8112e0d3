//! Persistent reservation state and its service actions (SPC-4 section 5.13), without I/O.
//!
//! Invariants:
//! * Every reservation holder is registered. Removing the last holder's registration releases the
//!   reservation.
//! * The generation counts changes to the registrations (section 5.13.6), and nothing else.
//! * The encoded state fits in a device's saved state. [`MAX_REGISTRATIONS`] and [`MAX_ATTENTIONS`]
//!   bound its size.

use serde::{Deserialize, Serialize};

use crate::scsi::port::InitiatorPort;
use crate::scsi::sense::{Sense, code};

/// Most registrations per logical unit: enough for 32 nodes with four paths each.
pub(super) const MAX_REGISTRATIONS: usize = 128;
/// Most unreported unit attentions. They accumulate for initiators that are not connected.
const MAX_ATTENTIONS: usize = 64;

/// Types of persistent reservations (SPC-4 table 65).
#[allow(missing_docs)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[repr(u8)]
pub(super) enum Kind {
    WriteExclusive = 1,
    ExclusiveAccess = 3,
    WriteExclusiveRegistrants = 5,
    ExclusiveAccessRegistrants = 6,
    WriteExclusiveAll = 7,
    ExclusiveAccessAll = 8,
}

impl Kind {
    /// Decodes a CDB's SCOPE and TYPE. The standard defines only the logical unit scope.
    pub(super) fn from_cdb(scope_and_type: u8) -> Result<Self, Sense> {
        if scope_and_type >> 4 != 0 {
            return Err(Sense::bit(2, 7));
        }
        Ok(match scope_and_type & 0x0f {
            1 => Self::WriteExclusive,
            3 => Self::ExclusiveAccess,
            5 => Self::WriteExclusiveRegistrants,
            6 => Self::ExclusiveAccessRegistrants,
            7 => Self::WriteExclusiveAll,
            8 => Self::ExclusiveAccessAll,
            _ => return Err(Sense::bit(2, 3)),
        })
    }

    /// Every registrant holds the reservation.
    pub(super) fn is_held_by_all(self) -> bool {
        matches!(self, Self::WriteExclusiveAll | Self::ExclusiveAccessAll)
    }

    /// Every registrant has the same access as the holder.
    pub(super) fn is_open_to_registrants(self) -> bool {
        !matches!(self, Self::WriteExclusive | Self::ExclusiveAccess)
    }

    /// Other initiators may read.
    pub(super) fn is_write_exclusive(self) -> bool {
        matches!(self, Self::WriteExclusive | Self::WriteExclusiveRegistrants | Self::WriteExclusiveAll)
    }
}

/// A unit attention caused by another initiator's service action.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "News")]
pub(super) enum ReservationAttention {
    ReservationsPreempted,
    ReservationsReleased,
    RegistrationsPreempted,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Registration {
    pub(super) port: InitiatorPort,
    pub(super) key: u64,
    /// ALL_TG_PT: registered for all target ports, although there is only one.
    pub(super) all_ports: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reservation {
    pub(super) kind: Kind,
    /// The holder; unused for the All Registrants types.
    holder: InitiatorPort,
}

/// The persistent reservation state of one logical unit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) generation: u32,
    /// Activate Persist Through Power Loss (APTPL) from the last registration. It is only reported;
    /// the state always persists.
    pub(super) persist: bool,
    pub(super) registrations: Vec<Registration>,
    pub(super) reservation: Option<Reservation>,
    /// Unreported unit attentions, oldest first.
    #[serde(rename = "news")]
    attentions: Vec<(InitiatorPort, ReservationAttention)>,
}

/// The failure of a service action.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// RESERVATION CONFLICT status.
    Conflict,
    /// CHECK CONDITION.
    Sense(Sense),
}

impl From<Sense> for Refusal {
    fn from(sense: Sense) -> Self {
        Self::Sense(sense)
    }
}

pub(super) type ActionResult = Result<(), Refusal>;

/// Parameters of REGISTER.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Register {
    pub(super) key: u64,
    pub(super) new: u64,
    /// REGISTER AND IGNORE EXISTING KEY.
    pub(super) ignore: bool,
    pub(super) all_ports: bool,
    pub(super) persist: bool,
    /// SPEC_I_PT: additional ports to register.
    pub(super) other_ports: Vec<InitiatorPort>,
}

/// Parameters of REGISTER AND MOVE.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Move {
    pub(super) key: u64,
    pub(super) new: u64,
    pub(super) unregister: bool,
    pub(super) persist: bool,
    pub(super) to: InitiatorPort,
}

impl State {
    pub(super) fn key_of(&self, port: &InitiatorPort) -> Option<u64> {
        self.registrations.iter().find(|r| r.port == *port).map(|r| r.key)
    }

    pub(super) fn holds(&self, port: &InitiatorPort) -> bool {
        self.reservation.as_ref().is_some_and(|reservation| {
            if reservation.kind.is_held_by_all() { self.key_of(port).is_some() } else { reservation.holder == *port }
        })
    }

    /// The holder's reservation key, or 0 for the All Registrants types (SPC-4 section 6.15.3.2).
    pub(super) fn holders_key(&self) -> u64 {
        match &self.reservation {
            Some(reservation) if !reservation.kind.is_held_by_all() => self.key_of(&reservation.holder).unwrap_or(0),
            _ => 0,
        }
    }

    pub(super) fn has_attentions(&self) -> bool {
        !self.attentions.is_empty()
    }

    /// Removes and returns the oldest unit attention for `port`.
    pub(super) fn take_attention(&mut self, port: &InitiatorPort) -> Option<ReservationAttention> {
        let at = self.attentions.iter().position(|(to, _)| to == port)?;
        Some(self.attentions.remove(at).1)
    }

    fn notify(&mut self, to: &InitiatorPort, attention: ReservationAttention) {
        let entry = (to.clone(), attention);
        if !self.attentions.contains(&entry) {
            self.attentions.push(entry);
        }
        if self.attentions.len() > MAX_ATTENTIONS {
            self.attentions.remove(0);
        }
    }

    fn notify_others(&mut self, except: &InitiatorPort, attention: ReservationAttention) {
        let others: Vec<_> = self.registrations.iter().map(|r| r.port.clone()).filter(|port| port != except).collect();
        others.iter().for_each(|port| self.notify(port, attention));
    }

    fn check_key(&self, port: &InitiatorPort, key: u64) -> ActionResult {
        if self.key_of(port) == Some(key) { Ok(()) } else { Err(Refusal::Conflict) }
    }

    fn put(&mut self, port: &InitiatorPort, key: u64, all_ports: bool) -> ActionResult {
        if let Some(old) = self.registrations.iter_mut().find(|r| r.port == *port) {
            (old.key, old.all_ports) = (key, all_ports);
            return Ok(());
        }
        if self.registrations.len() >= MAX_REGISTRATIONS {
            return Err(Sense::illegal(code::NO_REGISTRATION_ROOM).into());
        }
        self.registrations.push(Registration { port: port.clone(), key, all_ports });
        Ok(())
    }

    /// Removes a registration. The reservation is released with its holder, or with the last holder
    /// for the All Registrants types (section 5.13.11.2).
    fn remove(&mut self, port: &InitiatorPort) {
        self.registrations.retain(|r| r.port != *port);
        let Some(reservation) = &self.reservation else { return };
        let kind = reservation.kind;
        let released = if kind.is_held_by_all() { self.registrations.is_empty() } else { reservation.holder == *port };
        if released {
            self.reservation = None;
            if kind.is_open_to_registrants() {
                self.notify_others(port, ReservationAttention::ReservationsReleased);
            }
        }
    }

    /// REGISTER, REGISTER AND IGNORE EXISTING KEY (section 5.13.7).
    pub(super) fn register(&mut self, port: &InitiatorPort, params: &Register) -> ActionResult {
        let known = self.key_of(port);
        if !params.ignore && known.unwrap_or(0) != params.key {
            return Err(Refusal::Conflict);
        }
        if !params.other_ports.is_empty() && known.is_some() {
            return Err(Sense::parameter(20).into()); // SPEC_I_PT requires an unregistered port
        }
        if params.other_ports.contains(port) {
            return Err(Sense::parameter(28).into());
        }
        match (known, params.new) {
            (None, 0) => return Ok(()), // nothing to remove, so the generation is unchanged
            (Some(_), 0) => self.remove(port),
            (_, new) => {
                if params.other_ports.iter().any(|other| self.key_of(other).is_some()) {
                    return Err(Refusal::Conflict);
                }
                self.put(port, new, params.all_ports)?;
                for other in &params.other_ports {
                    self.put(other, new, params.all_ports)?;
                }
            }
        }
        self.persist = params.persist;
        self.generation = self.generation.wrapping_add(1);
        Ok(())
    }

    /// RESERVE (section 5.13.9).
    pub(super) fn reserve(&mut self, port: &InitiatorPort, key: u64, kind: Kind) -> ActionResult {
        self.check_key(port, key)?;
        match &self.reservation {
            Some(old) if self.holds(port) && old.kind == kind => Ok(()),
            Some(_) => Err(Refusal::Conflict),
            None => {
                self.reservation = Some(Reservation { kind, holder: port.clone() });
                Ok(())
            }
        }
    }

    /// RELEASE (section 5.13.11.2.2).
    pub(super) fn release(&mut self, port: &InitiatorPort, key: u64, kind: Kind) -> ActionResult {
        self.check_key(port, key)?;
        let Some(held) = self.reservation.as_ref().filter(|_| self.holds(port)).map(|r| r.kind) else {
            return Ok(()); // not the holder: no effect and no error
        };
        if held != kind {
            return Err(Sense::illegal(code::INVALID_RELEASE).into());
        }
        self.reservation = None;
        if kind.is_open_to_registrants() {
            self.notify_others(port, ReservationAttention::ReservationsReleased);
        }
        Ok(())
    }

    /// CLEAR (section 5.13.11.2.7).
    pub(super) fn clear(&mut self, port: &InitiatorPort, key: u64) -> ActionResult {
        self.check_key(port, key)?;
        self.notify_others(port, ReservationAttention::ReservationsPreempted);
        self.registrations.clear();
        self.reservation = None;
        self.generation = self.generation.wrapping_add(1);
        Ok(())
    }

    /// PREEMPT (section 5.13.11.2.4 to 5.13.11.2.6). Returns the other ports that lost their
    /// registration.
    pub(super) fn preempt(
        &mut self,
        port: &InitiatorPort,
        key: u64,
        victims: u64,
        kind: Kind,
    ) -> Result<Vec<InitiatorPort>, Refusal> {
        self.check_key(port, key)?;
        let by_all = self.reservation.as_ref().is_some_and(|r| r.kind.is_held_by_all());
        let all = victims == 0 && by_all;
        if victims == 0 && !all {
            return Err(Sense::parameter(8).into());
        }
        let takes_over = all || (self.reservation.is_some() && !by_all && self.holders_key() == victims);
        let matching = |r: &&Registration| all || r.key == victims;
        let mut preempted: Vec<_> = self.registrations.iter().filter(matching).map(|r| r.port.clone()).collect();
        if preempted.is_empty() {
            return Err(Refusal::Conflict);
        }
        if takes_over {
            preempted.retain(|victim| victim != port); // the new holder stays registered
        }
        let old = self.reservation.as_ref().map(|r| r.kind);
        if takes_over {
            self.reservation = None; // first, so that `remove` does not report a release
        }
        for victim in &preempted {
            self.remove(victim);
            if victim != port {
                self.notify(victim, ReservationAttention::RegistrationsPreempted);
            }
        }
        if takes_over {
            self.reservation = Some(Reservation { kind, holder: port.clone() });
            if old != Some(kind) {
                self.notify_others(port, ReservationAttention::ReservationsReleased);
            }
        }
        self.generation = self.generation.wrapping_add(1);
        preempted.retain(|victim| victim != port);
        Ok(preempted)
    }

    /// REGISTER AND MOVE (section 5.13.8).
    pub(super) fn register_and_move(&mut self, port: &InitiatorPort, params: &Move) -> ActionResult {
        self.check_key(port, params.key)?;
        let kind = match &self.reservation {
            Some(reservation) if !reservation.kind.is_held_by_all() && reservation.holder == *port => reservation.kind,
            _ => return Err(Refusal::Conflict),
        };
        if params.new == 0 {
            return Err(Sense::parameter(8).into());
        }
        if params.to == *port {
            return Err(Sense::parameter(24).into());
        }
        self.put(&params.to, params.new, false)?;
        self.reservation = Some(Reservation { kind, holder: params.to.clone() });
        if params.unregister {
            self.registrations.retain(|r| r.port != *port);
        }
        self.persist = params.persist;
        self.generation = self.generation.wrapping_add(1);
        Ok(())
    }
}
