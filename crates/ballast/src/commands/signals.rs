//! The signals that ask this process to stop.

use std::future::poll_fn;
use std::io::{self, Write as _};
use std::task::Poll;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Each signal, its name, and whether [`StopSignals`] handles it even if it was ignored when the process started.
const SIGNALS: [(SignalKind, &str, bool); 4] = [
    (SignalKind::terminate(), "SIGTERM", true),
    (SignalKind::interrupt(), "SIGINT", true),
    // `nohup` ignores this one.
    (SignalKind::hangup(), "SIGHUP", false),
    (SignalKind::quit(), "SIGQUIT", false),
];

pub(super) struct StopSignals(Vec<(Signal, SignalKind, &'static str)>);

fn is_ignored(kind: SignalKind) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (kind.as_raw_value() - 1) & 1 == 1)
}

impl StopSignals {
    /// Installs handlers, so that these signals no longer terminate the process.
    pub(super) fn new() -> io::Result<Self> {
        Self::install(|kind, is_always_handled| is_always_handled || !is_ignored(kind))
    }

    fn install(is_wanted: impl Fn(SignalKind, bool) -> bool) -> io::Result<Self> {
        let wanted = SIGNALS.into_iter().filter(|(kind, _, is_always_handled)| is_wanted(*kind, *is_always_handled));
        wanted.map(|(kind, name, _)| Ok((signal(kind)?, kind, name))).collect::<io::Result<_>>().map(Self)
    }

    /// Waits for the next signal and returns its name.
    pub(super) async fn next(&mut self) -> &'static str {
        self.receive().await.1
    }

    async fn receive(&mut self) -> (SignalKind, &'static str) {
        poll_fn(|context| {
            let mut handlers = self.0.iter_mut();
            let received = handlers
                .find_map(|(signal, kind, name)| signal.poll_recv(context).is_ready().then_some((*kind, *name)));
            received.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// For a command that may be killed at any point: a signal prints `consequence`, and then ends the process with the
/// status that a shell reports for that signal.
pub(super) fn exit_with(consequence: &'static str) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut signals = runtime.block_on(async { StopSignals::install(|kind, _| !is_ignored(kind)) })?;
    let wait = move || {
        let (kind, name) = runtime.block_on(signals.receive());
        _ = writeln!(io::stderr(), "ballast: stopped by {name}; {consequence}");
        std::process::exit(128 + kind.as_raw_value());
    };
    std::thread::Builder::new().name("signals".to_owned()).spawn::<_, ()>(wait).map(drop)
}
