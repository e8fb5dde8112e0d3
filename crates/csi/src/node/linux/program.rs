//! Runs external programs, without a shell.

use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use rustix::thread::UnshareFlags;
use tokio::process::Command;
use tokio::runtime::Handle;

use crate::node::error::{Fault, Result};

/// Of a failed program's output, only the end is reported.
const MAX_REPORTED_BYTES: usize = 700;
const DIRECTORIES: [&str; 7] =
    ["/usr/local/sbin", "/usr/sbin", "/sbin", "/usr/local/bin", "/usr/bin", "/bin", "/run/current-system/sw/bin"];

#[derive(Default)]
pub(super) struct Program<'a> {
    pub name: &'a str,
    /// Exit codes other than 0 that count as success.
    pub accept: &'a [i32],
    /// Removed from error messages.
    pub secret: Option<&'a str>,
    pub env: &'a [(&'a str, &'a str)],
    /// Standard input; must fit into a pipe's buffer.
    pub input: Option<&'a str>,
    /// The program is killed after this time.
    pub timeout: Option<Duration>,
}

impl<'a> Program<'a> {
    pub(super) fn new(name: &'a str) -> Self {
        Self { name, ..Self::default() }
    }

    /// Returns the standard output. Call from a blocking thread of the runtime.
    pub(super) fn run(&self, args: &[&str]) -> Result<String> {
        let mut command = Command::new(self.name);
        let stdin = self.input.map_or(Ok(Stdio::null()), piped).map_err(Fault::io("create a pipe"))?;
        command.args(args).env("LC_ALL", "C").envs(self.env.iter().copied()).stdin(stdin).kill_on_drop(true);
        let finished = async { tokio::time::timeout(self.timeout.unwrap_or(Duration::MAX), command.output()).await };
        let output = Handle::current().block_on(finished).map_err(|_| Fault::Timeout(self.name.to_owned()))?;
        self.interpret(&output.map_err(Fault::io(format!("run {}", self.name)))?)
    }

    fn interpret(&self, output: &Output) -> Result<String> {
        let stdout = String::from_utf8_lossy(&output.stdout);
        if output.status.code().is_some_and(|code| code == 0 || self.accept.contains(&code)) {
            return Ok(stdout.into_owned());
        }
        let mut text = format!("{stdout} {}", String::from_utf8_lossy(&output.stderr));
        if let Some(secret) = self.secret {
            text = text.replace(secret, "[redacted]");
        }
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let start = text.ceil_char_boundary(text.len().saturating_sub(MAX_REPORTED_BYTES));
        Err(Fault::Program { program: self.name.to_owned(), status: output.status, output: text[start..].to_owned() })
    }
}

fn piped(input: &str) -> io::Result<Stdio> {
    let (reader, mut writer) = io::pipe()?;
    writer.write_all(input.as_bytes())?;
    Ok(reader.into())
}

/// The path of one of the host's programs. Call it inside [`with_root`].
pub(super) fn locate(name: &str) -> Option<String> {
    DIRECTORIES.iter().map(|directory| format!("{directory}/{name}")).find(|path| Path::new(path).is_file())
}

/// Runs `work` on a temporary thread whose root directory is `root`. Its child processes inherit that root.
pub(super) fn with_root<T: Send>(root: &Path, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let runtime = Handle::current();
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            let _runtime = runtime.enter();
            enter(root).map_err(Fault::io(format!("chroot to {}", root.display())))?;
            work()
        });
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn enter(root: &Path) -> io::Result<()> {
    #[expect(deprecated, reason = "only unsharing file descriptors is unsound; this unshares the root directory")]
    rustix::thread::unshare(UnshareFlags::FS)?;
    rustix::process::chroot(root)?;
    std::env::set_current_dir("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failure_reports_the_output_without_the_secret() {
        let run = |accept| {
            let program = Program { secret: Some("hunter2"), accept, ..Program::new("sh") };
            tokio::task::spawn_blocking(move || program.run(&["-c", "echo bad value hunter2 >&2; exit 7"]))
        };
        assert_eq!(
            run(&[]).await.unwrap().unwrap_err().to_string(),
            "sh failed (exit status: 7): bad value [redacted]"
        );
        assert_eq!(run(&[7]).await.unwrap().unwrap(), "");
    }
}
