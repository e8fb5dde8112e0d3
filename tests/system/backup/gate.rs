//! A TCP relay that stops after a number of bytes, so that a test can interrupt a transfer at a chosen
//! point however fast the machine is.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::Result;

struct Shared {
    /// Bytes that may still pass, in both directions together.
    budget: AtomicI64,
    ended: AtomicBool,
}

pub(crate) struct Gate {
    address: SocketAddr,
    shared: Arc<Shared>,
}

impl Gate {
    pub(crate) fn start(server: SocketAddr) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let shared = Arc::new(Shared { budget: AtomicI64::new(i64::MAX), ended: AtomicBool::new(false) });
        let gate = Self { address: listener.local_addr()?, shared: Arc::clone(&shared) };
        thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !shared.ended.load(Ordering::SeqCst)) {
                let Ok(upstream) = TcpStream::connect(server) else { continue };
                let (client, upstream) = (Arc::new(client), Arc::new(upstream));
                for (from, to) in [(Arc::clone(&client), Arc::clone(&upstream)), (upstream, client)] {
                    let shared = Arc::clone(&shared);
                    thread::spawn(move || relay(&from, &to, &shared));
                }
            }
        });
        Ok(gate)
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    pub(crate) fn close_after(&self, bytes: u64) {
        self.shared.budget.store(bytes as i64, Ordering::SeqCst);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.shared.budget.load(Ordering::SeqCst) <= 0
    }

    pub(crate) fn open(&self) {
        self.shared.budget.store(i64::MAX, Ordering::SeqCst);
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.open();
        self.shared.ended.store(true, Ordering::SeqCst);
        // Wakes the thread that accepts.
        _ = TcpStream::connect(self.address);
    }
}

fn relay(mut from: &TcpStream, mut to: &TcpStream, shared: &Shared) {
    _ = to.set_nodelay(true);
    let mut buffer = vec![0; 64 << 10];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        while shared.budget.load(Ordering::SeqCst) <= 0 {
            thread::sleep(Duration::from_millis(5));
        }
        shared.budget.fetch_sub(count as i64, Ordering::SeqCst);
        if to.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    _ = from.shutdown(Shutdown::Both);
    _ = to.shutdown(Shutdown::Both);
}
