//! The first command of every queue (Base, "Connect Command and Response").

use ballast_api::nvme::split_host;

use super::command::{Command, Completion, Status, fabrics};
use super::limits::{MAX_DEPTH, MAX_IO_QUEUES, MAX_NQN};
use super::wire::le16;

pub(crate) const DISCOVERY_NQN: &str = "nqn.2014-08.org.nvmexpress.discovery";
const DATA_LEN: usize = 1024;
/// The host lets the subsystem choose the controller.
const DYNAMIC_CONTROLLER: u16 = 0xffff;
/// AUTHREQ.ATR in the response.
const AUTHENTICATION_REQUIRED: u32 = 1 << 17;
/// Marks an offset in the command's data.
const IN_DATA: isize = 1 << 16;

/// The location of a parameter, as a response reports it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Parameter {
    Queue = 42,
    Depth = 44,
    Controller = IN_DATA | 16,
    Subsystem = IN_DATA | 256,
    Host = IN_DATA | 512,
}

impl Parameter {
    pub(crate) fn invalid(self) -> Completion {
        Completion { result: self as u64, ..Status::INVALID_PARAMETERS.into() }
    }
}

/// The NQNs at the two ends of a controller.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Names {
    /// Without its proof, so that it may be shown.
    pub(crate) host: String,
    /// The secret end of the NQN of an attached host that cannot authenticate.
    pub(crate) proof: Option<String>,
    pub(crate) subsystem: String,
}

impl Names {
    pub(crate) fn is_discovery(&self) -> bool {
        self.subsystem == DISCOVERY_NQN
    }
}

pub(crate) struct Connect {
    pub(crate) names: Names,
    /// 0 for the admin queue, which creates a controller.
    pub(crate) queue: u16,
    pub(crate) depth: u16,
    /// The controller that an I/O queue joins.
    pub(crate) controller: u16,
    pub(crate) keep_alive_ms: u32,
}

impl Connect {
    pub(crate) fn parse(command: &Command, data: &[u8]) -> Result<Self, Completion> {
        if command.fabrics_type() != Some(fabrics::CONNECT) {
            return Err(Status::SEQUENCE_ERROR.into());
        }
        if data.len() != DATA_LEN {
            return Err(Status::SGL_LENGTH.into());
        }
        let [format, queue, size] = [40, 42, 44].map(|at| le16(&command.0, at));
        if format != 0 {
            return Err(Status::INCOMPATIBLE_FORMAT.into());
        }
        let subsystem = nqn(&data[256..512]).ok_or_else(|| Parameter::Subsystem.invalid())?;
        let host = nqn(&data[512..768]).ok_or_else(|| Parameter::Host.invalid())?;
        let (host, proof) = split_host(&host);
        let names = Names { host: host.to_owned(), proof: proof.map(str::to_owned), subsystem };
        let controller = le16(data, 16);
        if queue > MAX_IO_QUEUES || (queue > 0 && names.is_discovery()) {
            return Err(Parameter::Queue.invalid());
        }
        if !(1..MAX_DEPTH).contains(&size) {
            return Err(Parameter::Depth.invalid());
        }
        if queue == 0 && controller != DYNAMIC_CONTROLLER {
            return Err(Parameter::Controller.invalid());
        }
        Ok(Self { names, queue, depth: size + 1, controller, keep_alive_ms: command.dword(12) })
    }

    pub(crate) fn accepted(controller: u16, must_authenticate: bool) -> Completion {
        Completion::result(u32::from(controller) | if must_authenticate { AUTHENTICATION_REQUIRED } else { 0 })
    }
}

/// Names appear in logs and in the status, so control characters are refused.
fn nqn(field: &[u8]) -> Option<String> {
    let name = std::ffi::CStr::from_bytes_until_nul(field).ok()?.to_str().ok()?;
    ((1..=MAX_NQN).contains(&name.len()) && !name.contains(char::is_control)).then(|| name.to_owned())
}
