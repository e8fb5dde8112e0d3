//! Mutual TLS on TCP connections, with roles.
//!
//! A process has one identity, so its credentials are process-wide: see [`install`] and
//! [`watch_directory`]. Without credentials all connections are plaintext and all callers are
//! trusted. Unix sockets are always protected by file permissions alone.
//!
//! TLS and plaintext share a port, because Kubernetes' gRPC probes cannot use TLS and because a
//! running cluster migrates one pod at a time.

mod accept;
mod credentials;
mod dial;
mod role;
mod stream;

use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

pub(crate) use accept::incoming;
pub use credentials::{Credentials, Files, Mode, TlsError};
pub(crate) use dial::dial;
pub use role::{Caller, Role, only};

const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

static CURRENT: RwLock<Option<Arc<Credentials>>> = RwLock::new(None);

/// Sets the credentials for this process's future connections. Established TLS connections stay open.
pub fn install(credentials: Credentials) {
    *CURRENT.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(credentials));
}

/// Installs the credentials in a directory, and again whenever its files change.
pub fn watch_directory(directory: &Path) -> Result<(), TlsError> {
    let files = Files::read(directory)?;
    install(Credentials::new(&files)?);
    let path = directory.to_owned();
    let thread = std::thread::Builder::new().name(String::from("tls-reload")).spawn(move || reload(&path, files));
    thread.map(drop).map_err(|source| TlsError::Read { path: PathBuf::from(directory), source })
}

/// Invalid files leave the installed credentials in place; a read can straddle an update.
fn reload(directory: &Path, mut installed: Files) {
    let mut reported = None;
    loop {
        std::thread::sleep(RELOAD_INTERVAL);
        let result = Files::read(directory).and_then(|files| {
            if files != installed {
                install(Credentials::new(&files)?);
                tracing::info!(mode = %files.mode, "reloaded the TLS credentials");
                installed = files;
            }
            Ok(())
        });
        let problem = result.err().map(|error| error.to_string());
        if let Some(error) = problem.as_ref().filter(|_| problem != reported) {
            tracing::warn!(error, "keeping the previous TLS credentials");
        }
        reported = problem;
    }
}

fn current() -> Option<Arc<Credentials>> {
    CURRENT.read().unwrap_or_else(PoisonError::into_inner).clone()
}

fn is_required() -> bool {
    let current = CURRENT.read().unwrap_or_else(PoisonError::into_inner);
    current.as_ref().is_some_and(|credentials| credentials.mode == Mode::Required)
}
