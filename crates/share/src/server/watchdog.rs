//! Stops the server when its volume fails, before clients see the errors.
//!
//! A server whose node was fenced may still have clients. Its I/O hangs at first, and then fails. If it
//! exits instead of responding, the clients repeat their requests with the next server.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{Mode, OFlags, StatVfsMountFlags};
use rustix::io::Errno;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::journal::Journal;

const INTERVAL: Duration = Duration::from_secs(1);
/// A probe that takes this long may be waiting for a disk that will fail.
const STALL: Duration = Duration::from_secs(3);
/// A disk fails all of its requests at once, so the probe's result is not far behind nfs-ganesha's.
const VERDICT_TIMEOUT: Duration = Duration::from_millis(500);
const BLOCK: usize = 4096;

/// When the probe in flight began.
#[derive(Clone, Default)]
pub(super) struct Probes(watch::Sender<Option<Instant>>);

impl Probes {
    pub(super) fn is_stalled(&self) -> bool {
        self.0.borrow().is_some_and(|began| began.elapsed() > STALL)
    }

    /// Waits until two probes have ended, so that the volume has had an interval to finish earlier requests.
    pub(super) async fn await_success(&self) {
        let mut probes = self.0.subscribe();
        for _ in 0..2 {
            _ = probes.changed().await;
            _ = probes.wait_for(Option::is_none).await;
        }
    }

    pub(super) fn record_success(&self) {
        self.0.send_replace(None);
    }

    /// Delays a response during a stall. It must not be held longer, because clients renew their leases
    /// over the same connection.
    pub(super) async fn await_verdict(&self) {
        if self.is_stalled() {
            _ = timeout(VERDICT_TIMEOUT, self.0.subscribe().changed()).await;
        }
    }
}

struct Volume {
    root: File,
    journal: Journal,
    /// Bypasses the page cache. A full volume may lack it.
    file: Option<File>,
}

pub(super) struct Watchdog {
    volume: Arc<Volume>,
    probes: Probes,
}

impl Watchdog {
    pub(super) fn open(export: &Path, state: &Path) -> io::Result<Self> {
        let file = match probe_file(&state.join("probe")) {
            Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::NotFound) => None,
            result => Some(result?),
        };
        let root = File::open(export)?;
        let journal = Journal::open(&root)?;
        Ok(Self { volume: Arc::new(Volume { root, journal, file }), probes: Probes::default() })
    }

    pub(super) fn probes(&self) -> Probes {
        self.probes.clone()
    }

    /// Returns the first error. Probes only read, so they neither wait for a freeze nor fill a rewind window.
    pub(super) async fn run(self) -> io::Error {
        loop {
            let volume = self.volume.clone();
            self.probes.0.send_replace(Some(Instant::now()));
            let result = tokio::task::spawn_blocking(move || probe(&volume)).await;
            if let Err(error) = result.unwrap_or_else(|error| Err(error.into())) {
                return error;
            }
            self.probes.record_success();
            sleep(INTERVAL).await;
        }
    }
}

fn probe_file(path: &Path) -> io::Result<File> {
    match path.symlink_metadata() {
        Ok(found) if found.is_file() && found.len() == BLOCK as u64 => {}
        Ok(found) if found.is_dir() => return Err(io::ErrorKind::NotFound.into()),
        found => {
            found.map_or(Ok(()), |_| std::fs::remove_file(path))?;
            let file = File::create_new(path)?;
            file.write_all_at(&[1; BLOCK], 0).and_then(|()| file.sync_all())?;
        }
    }
    let flags = OFlags::RDONLY | OFlags::DIRECT | OFlags::NOATIME | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

fn probe(Volume { root, journal, file }: &Volume) -> io::Result<()> {
    journal.check(root)?;
    if rustix::fs::fstatvfs(root)?.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return Err(Errno::ROFS.into());
    }
    let mut buffer = [0; 2 * BLOCK];
    let start = buffer.as_ptr().align_offset(BLOCK);
    file.as_ref().map_or(Ok(0), |file| file.read_at(&mut buffer[start..start + BLOCK], 0)).map(drop)
}
