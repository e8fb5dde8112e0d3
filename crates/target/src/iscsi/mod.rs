//! iSCSI (RFC 7143) as state machines without I/O, timers or async tasks.
//!
//! * [`pdu`] encodes and decodes headers, [`framing`] splits the byte stream into PDUs, and
//!   [`digest`] computes CRC32C.
//! * [`text`] parses `key=value` pairs, and [`keys`] negotiates them.
//! * [`login`] is a connection's login phase, and [`session`] its full feature phase.
//!
//! The target supports error recovery level 0 and one connection per session. Any framing or
//! sequence error ends the session, and the initiator starts a new one (RFC 7143 section 7.1.4.1,
//! session recovery).

pub mod digest;
pub mod framing;
pub mod keys;
pub mod login;
pub mod pdu;
pub mod session;
pub mod text;

mod window;
