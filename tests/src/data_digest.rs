//! A relay in front of the target that adds and strips data digests, for initiators that do not support them.
//!
//! ```text
//! initiator <-- DataDigest=None --> relay <-- DataDigest=CRC32C --> target
//! ```
//! libiscsi 1.19 in Debian 12 always offers `DataDigest=None`. The relay offers only CRC32C to the target, and adds a
//! digest to every data segment. Everything else is forwarded unchanged, including header digests.
//!
//! If the target refuses CRC32C or sends a wrong digest, the relay closes the connection and [`DataDigests::finish`]
//! reports the error. A broken connection is not an error, because tests kill targets.
//!
//! There is one accept thread, and one thread for each direction of each connection. Stopping the relay shuts down
//! their sockets, which unblocks them all.

use std::io::{self, BufReader, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::{self, JoinHandle};

use anyhow::{Context, Result, anyhow, ensure};

use crate::cluster::own_portal;
use crate::process::WAIT_TIMEOUT;
use crate::runner::leave_evidence;
use login::{Login, Step};
use pdu::Pdu;

mod login;
mod pdu;
#[cfg(test)]
mod tests;

/// Each connection uses two sockets. No test needs this many, so reaching the limit indicates a leak.
const MAX_SOCKETS: usize = 256;

/// PDUs that had a data digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    /// Sent to the target.
    pub to_target: u64,
    /// Received from the target and verified.
    pub from_target: u64,
}

/// A running relay. Dropping it closes all its connections.
pub struct DataDigests {
    address: SocketAddr,
    shared: Arc<Shared>,
    accepting: Option<JoinHandle<()>>,
}

impl DataDigests {
    /// Starts a relay in front of `target`, on a unique address.
    pub fn before(target: SocketAddr) -> Result<Self> {
        let address = own_portal();
        let listener = TcpListener::bind(address).with_context(|| format!("cannot listen on {address}"))?;
        let counts = [AtomicU64::new(0), AtomicU64::new(0)];
        let shared = Arc::new(Shared { listener, target, counts, state: Mutex::default() });
        let accepting = thread::spawn({
            let shared = Arc::clone(&shared);
            move || shared.accept()
        });
        Ok(Self { address, shared, accepting: Some(accepting) })
    }

    /// The address that initiators connect to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops the relay and returns its PDU counts. Fails if it recorded any protocol error.
    pub fn finish(mut self) -> Result<Counts> {
        self.stop();
        let faults = std::mem::take(&mut self.shared.state().faults);
        ensure!(faults.is_empty(), "data digests:\n{}", faults.join("\n"));
        let [to_target, from_target] = [0, 1].map(|direction| self.shared.counts[direction].load(Ordering::Relaxed));
        Ok(Counts { to_target, from_target })
    }

    fn stop(&mut self) {
        let Some(accepting) = self.accepting.take() else { return };
        {
            let mut state = self.shared.state();
            state.stopping = true;
            state.sockets.iter().filter_map(Weak::upgrade).for_each(|socket| shut_down(&socket));
        }
        // On Linux this wakes the thread that accepts.
        let _is_listening = rustix::net::shutdown(&self.shared.listener, rustix::net::Shutdown::Read);
        if accepting.join().is_err() {
            self.shared.state().faults.push("the relay itself panicked".to_owned());
        }
    }
}

impl Drop for DataDigests {
    fn drop(&mut self) {
        self.stop();
        // If `finish` was not called, the test is already failing, and these errors may explain why.
        self.shared.state().faults.drain(..).for_each(leave_evidence);
    }
}

fn shut_down(socket: &TcpStream) {
    let _may_be_closed = socket.shutdown(Shutdown::Both);
}

struct Shared {
    listener: TcpListener,
    target: SocketAddr,
    /// To the target, from the target.
    counts: [AtomicU64; 2],
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    stopping: bool,
    sockets: Vec<Weak<TcpStream>>,
    faults: Vec<String>,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn accept(&self) {
        thread::scope(|scope| {
            loop {
                match self.listener.accept() {
                    Ok((initiator, _)) => drop(scope.spawn(|| self.record_error(self.serve(initiator)))),
                    Err(_) if self.state().stopping => return,
                    Err(error) => {
                        return self.record_error(Err(anyhow!("the relay accepts no more connections: {error}")));
                    }
                }
            }
        });
    }

    /// Records a protocol error. An I/O error only means that the connection has ended.
    fn record_error(&self, result: Result<()>) {
        if let Some(fault) = result.err().filter(|error| !error.is::<io::Error>()) {
            let (fault, mut state) = (format!("{fault:#}"), self.state());
            // Deduplicate, because some initiators retry indefinitely.
            if !state.faults.contains(&fault) {
                state.faults.push(fault);
            }
        }
    }

    /// Registers a socket to be shut down when the relay stops.
    fn register(&self, socket: TcpStream) -> Result<Arc<TcpStream>> {
        socket.set_nodelay(true)?;
        let socket = Arc::new(socket);
        let mut state = self.state();
        state.sockets.retain(|socket| socket.strong_count() > 0);
        ensure!(state.sockets.len() < MAX_SOCKETS, "the relay has {MAX_SOCKETS} sockets open");
        state.sockets.push(Arc::downgrade(&socket));
        if state.stopping {
            shut_down(&socket);
        }
        Ok(socket)
    }

    /// Relays one connection from its login until it closes.
    fn serve(&self, initiator: TcpStream) -> Result<()> {
        let initiator = self.register(initiator)?;
        let target = self.register(TcpStream::connect_timeout(&self.target, WAIT_TIMEOUT)?)?;
        let (mut to_initiator, mut to_target) = (&*initiator, &*target);
        // Keep the same readers after the login, because they may have buffered data beyond the last response.
        let (mut requests, mut responses) = (BufReader::new(to_initiator), BufReader::new(to_target));
        let mut login = Login::default();
        // During login, requests and responses alternate.
        let header_digest = loop {
            let mut request = Pdu::read(&mut requests, false)?;
            login.on_request(&mut request)?;
            to_target.write_all(&request.bytes())?;
            let mut response = Pdu::read(&mut responses, false)?;
            let step = login.on_response(&mut response)?;
            to_initiator.write_all(&response.bytes())?;
            match step {
                Step::Continue => {}
                Step::Refused => return Ok(()),
                Step::Done { header_digest } => break header_digest,
            }
        };
        let stop = || [&initiator, &target].into_iter().for_each(|socket| shut_down(socket));
        let [count_to, count_from] = &self.counts;
        thread::scope(|scope| {
            scope.spawn(|| {
                let _result = pdu::add_digests(requests, to_target, header_digest, count_to);
                stop();
            });
            let result = pdu::strip_digests(responses, to_initiator, header_digest, count_from);
            stop();
            match result {
                Err(error) => Err(error),
                Ok(never) => match never {},
            }
        })
    }
}
