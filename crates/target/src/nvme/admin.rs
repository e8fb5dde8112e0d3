//! A controller's admin queue: properties, features and asynchronous events (Base, "Admin Command Set").

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::command::{Command, Completion, Status, fabrics};
use super::identify::{ANA_NOTICES, NAMESPACE_NOTICES, Namespace, VERSION, identify};
use super::limits::{KEEP_ALIVE_STEP, MAX_DEPTH, MAX_EVENT_REQUESTS, MAX_IO_QUEUES};
use super::logs;
use super::queue::{Queue, Request, Ticket};

const GET_LOG_PAGE: u8 = 0x02;
const IDENTIFY: u8 = 0x06;
const ABORT: u8 = 0x08;
const SET_FEATURES: u8 = 0x09;
const GET_FEATURES: u8 = 0x0a;
const EVENT_REQUEST: u8 = 0x0c;
const KEEP_ALIVE: u8 = 0x18;

/// Property offsets (Base, "Controller Properties").
const CAP: u32 = 0x00;
const VS: u32 = 0x08;
const CC: u32 = 0x14;
const CSTS: u32 = 0x1c;
/// MQES, contiguous queues, a timeout of 15 s, and the NVM command set.
const CAPABILITIES: u64 = (MAX_DEPTH as u64 - 1) | 1 << 16 | 30 << 24 | 1 << 37;
const CC_ENABLE: u32 = 1;
const CC_SHUTDOWN: u32 = 0b11 << 14;
const CSTS_SHUTDOWN_COMPLETE: u32 = 0b10 << 2;

const NUMBER_OF_QUEUES: u8 = 0x07;
const EVENT_CONFIGURATION: u8 = 0x0b;
const KEEP_ALIVE_TIMER: u8 = 0x0f;
/// Mandatory features without effect here: arbitration, power, temperature, error recovery and write atomicity.
const INERT_FEATURES: [u8; 5] = [0x01, 0x02, 0x04, 0x05, 0x0a];

/// For a host that asks for no timeout. Without one, a dead host's controller would stay for ever.
const DEFAULT_KEEP_ALIVE: Duration = Duration::from_secs(120);
const MAX_KEEP_ALIVE: Duration = Duration::from_secs(3600);

/// Seconds after which a new size is announced again. A standby may report the old one for a while, and
/// Linux then uses this path only once it has been rescanned.
const REMINDERS: [u64; 2] = [3, 20];

/// What a controller presents.
pub(crate) enum Subject {
    Volume(Namespace),
    /// The subsystems that the host may use, and the portals at which it finds each.
    Discovery(Vec<String>, Vec<SocketAddr>),
}

impl Subject {
    fn namespace(&self) -> Option<&Namespace> {
        match self {
            Self::Volume(namespace) => Some(namespace),
            Self::Discovery(..) => None,
        }
    }
}

/// The life of a controller, which only moves forward. After a reset, a host creates a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    New,
    Enabled,
    /// Reset or shut down. Only the admin queue remains, for reading properties.
    Stopped,
    Closed,
}

pub(crate) struct Admin {
    id: u16,
    subsystem: String,
    phase: Phase,
    configuration: u32,
    keep_alive_ms: u32,
    /// The kinds of notice that the host wants.
    enabled: u32,
    /// The kinds that were reported, and whose log page the host has yet to read.
    masked: u32,
    /// The namespace as the host last read it. A difference from the current one is an event.
    reported: Option<Namespace>,
    /// When to repeat the last namespace notice.
    reminders: Vec<Instant>,
    ana_changes: u64,
    event_requests: Vec<Ticket>,
}

impl Admin {
    pub(crate) fn new(id: u16, subsystem: String, keep_alive_ms: u32, subject: &Subject) -> Self {
        Self {
            id,
            subsystem,
            phase: Phase::New,
            configuration: 0,
            keep_alive_ms,
            enabled: 0,
            masked: 0,
            reported: subject.namespace().copied(),
            reminders: Vec::new(),
            ana_changes: 0,
            event_requests: Vec::new(),
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    /// Whether the host has ended this path on purpose. It does not shut a controller down for a reset.
    pub(crate) fn is_shut_down(&self) -> bool {
        self.configuration & CC_SHUTDOWN != 0
    }

    /// Whether the host would learn of a change of the ANA state at once.
    pub(crate) fn is_listening(&self) -> bool {
        self.enabled & ANA_NOTICES != 0 && !self.event_requests.is_empty()
    }

    /// The controller ends after this long without an admin command (Base, "Keep Alive").
    pub(crate) fn keep_alive_timeout(&self) -> Duration {
        match self.keep_alive_ms.div_ceil(KEEP_ALIVE_STEP.as_millis() as u32) {
            0 => DEFAULT_KEEP_ALIVE,
            steps => (KEEP_ALIVE_STEP * steps).min(MAX_KEEP_ALIVE),
        }
    }

    pub(crate) fn on_request(&mut self, request: Request, subject: &Subject, queue: &mut Queue) {
        let Request { ticket, command, .. } = request;
        let outcome = match (command.fabrics_type(), command.opcode()) {
            (Some(fabrics::PROPERTY_GET), _) => self.property(&command),
            (Some(fabrics::PROPERTY_SET), _) => self.set_property(&command),
            (Some(fabrics::CONNECT), _) => Err(Status::SEQUENCE_ERROR),
            (Some(_), _) => Err(Status::INVALID_OPCODE),
            (_, KEEP_ALIVE) => Ok(Completion::default()),
            _ if self.phase != Phase::Enabled => Err(Status::SEQUENCE_ERROR),
            (_, IDENTIFY) => identify(&command, self.id, &self.subsystem, subject.namespace()),
            (_, GET_LOG_PAGE) => self.log_page(&command, subject),
            (_, GET_FEATURES) => self.feature(&command),
            (_, SET_FEATURES) => self.set_feature(&command),
            // "Not aborted": a command that has reached the volume cannot be recalled.
            (_, ABORT) => Ok(Completion::result(1_u32)),
            (_, EVENT_REQUEST) if command.data_len() > 0 => Err(Status::SGL_LENGTH),
            (_, EVENT_REQUEST) if self.event_requests.len() < MAX_EVENT_REQUESTS.into() => {
                return self.event_requests.push(ticket);
            }
            (_, EVENT_REQUEST) => Err(Status::EVENT_REQUEST_LIMIT),
            _ => Err(Status::INVALID_OPCODE),
        };
        queue.complete(ticket, outcome.unwrap_or_else(Completion::from));
    }

    /// Reports what the host does not know yet (Base, "Asynchronous Event Request command").
    pub(crate) fn notify(&mut self, now: Instant, subject: &Subject, queue: &mut Queue) {
        const NOTICE: u8 = 2;
        let Some((reported, current)) = self.reported.zip(subject.namespace()) else { return };
        if reported.state != current.state {
            self.reminders = REMINDERS.map(|seconds| now + Duration::from_secs(seconds)).into();
        }
        let is_reminder_due = self.reminders.extract_if(.., |at| *at <= now).count() > 0;
        for (kind, has_changed, information, page) in [
            (ANA_NOTICES, reported.ana != current.ana, 3, logs::ANA),
            (NAMESPACE_NOTICES, reported.state != current.state || is_reminder_due, 0, logs::CHANGED_NAMESPACES),
        ] {
            let is_due = has_changed && self.enabled & !self.masked & kind != 0;
            if is_due && let Some(ticket) = self.event_requests.pop() {
                self.masked |= kind;
                queue.complete(ticket, Completion::result(u32::from_le_bytes([NOTICE, information, page, 0])));
            }
        }
    }

    fn property(&self, command: &Command) -> Result<Completion, Status> {
        let is_wide = command.0[40] & 0b111 == 1;
        match (command.dword(11), is_wide) {
            (CAP, true) => Ok(Completion::result(CAPABILITIES)),
            (VS, false) => Ok(Completion::result(VERSION)),
            (CC, false) => Ok(Completion::result(self.configuration)),
            (CSTS, false) => {
                let shutdown = if self.configuration & CC_SHUTDOWN == 0 { 0 } else { CSTS_SHUTDOWN_COMPLETE };
                Ok(Completion::result(u32::from(self.phase == Phase::Enabled) | shutdown))
            }
            _ => Err(Status::INVALID_FIELD),
        }
    }

    fn set_property(&mut self, command: &Command) -> Result<Completion, Status> {
        if command.dword(11) != CC {
            return Err(Status::INVALID_FIELD);
        }
        self.configuration = command.dword(12);
        self.phase = match (self.phase, self.configuration & (CC_ENABLE | CC_SHUTDOWN)) {
            (Phase::New, 0) => Phase::New,
            (Phase::New | Phase::Enabled, CC_ENABLE) => Phase::Enabled,
            _ => Phase::Stopped,
        };
        Ok(Completion::default())
    }

    fn feature(&self, command: &Command) -> Result<Completion, Status> {
        let value = match command.0[40] {
            // As many submission queues as completion queues, both zero-based.
            NUMBER_OF_QUEUES => u32::from(MAX_IO_QUEUES - 1) * 0x1_0001,
            EVENT_CONFIGURATION => self.enabled,
            KEEP_ALIVE_TIMER => self.keep_alive_timeout().as_millis() as u32,
            feature if INERT_FEATURES.contains(&feature) => 0,
            _ => return Err(Status::INVALID_FIELD),
        };
        command.expect_data_len(0)?;
        Ok(Completion::result(value))
    }

    fn set_feature(&mut self, command: &Command) -> Result<Completion, Status> {
        const SAVE: u32 = 1 << 31;
        command.expect_data_len(0)?;
        match command.0[40] {
            _ if command.dword(10) & SAVE != 0 => return Err(Status::NOT_SAVEABLE),
            NUMBER_OF_QUEUES => {}
            EVENT_CONFIGURATION => self.enabled = command.dword(11),
            KEEP_ALIVE_TIMER => self.keep_alive_ms = command.dword(11),
            _ => return Err(Status::INVALID_FIELD),
        }
        self.feature(command)
    }

    fn log_page(&mut self, command: &Command, subject: &Subject) -> Result<Completion, Status> {
        let dwords = (command.qword(10) >> 16) as u32;
        command.expect_data_len(4 * (u64::from(dwords) + 1))?;
        let page = match subject {
            Subject::Volume(namespace) => self.volume_log(command, namespace)?,
            Subject::Discovery(names, portals) if command.0[40] == logs::DISCOVERY => logs::discovery(names, portals),
            Subject::Discovery(..) => return Err(Status::INVALID_LOG_PAGE),
        };
        let offset = usize::try_from(command.qword(12)).ok().filter(|offset| offset.is_multiple_of(4));
        let rest = offset.and_then(|offset| page.get(offset..)).ok_or(Status::INVALID_FIELD)?;
        let mut data = rest[..rest.len().min(command.data_len())].to_vec();
        data.resize(command.data_len(), 0);
        Ok(Completion::data(data))
    }

    fn volume_log(&mut self, command: &Command, current: &Namespace) -> Result<Vec<u8>, Status> {
        let (groups_only, retains_event) = (command.0[41] & 1 != 0, command.0[41] & 0x80 != 0);
        let reported = self.reported.get_or_insert(*current);
        Ok(match command.0[40] {
            logs::ERRORS => logs::errors(),
            logs::HEALTH => logs::health(current),
            logs::FIRMWARE_SLOTS => logs::firmware_slots(),
            logs::CHANGED_NAMESPACES => {
                let page = logs::changed_namespaces(
                    current,
                    reported.state != current.state || self.masked & NAMESPACE_NOTICES != 0,
                );
                if !retains_event {
                    reported.state = current.state;
                    self.masked &= !NAMESPACE_NOTICES;
                }
                page
            }
            logs::ANA => {
                let changes = self.ana_changes + u64::from(reported.ana != current.ana);
                if !retains_event {
                    reported.ana = current.ana;
                    self.ana_changes = changes;
                    self.masked &= !ANA_NOTICES;
                }
                logs::ana(current, changes, groups_only)
            }
            _ => return Err(Status::INVALID_LOG_PAGE),
        })
    }
}
