//! Runs GNU tar, which writes and extracts the archive of a file system.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::Stdio;

use ballast_backup::volume::{MAX_IO, VolumeError};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;

use super::digests::{KEPT, LOST_AND_FOUND, NOT_KEPT};
use super::error::Error;
use super::stream::{Contents, chunks};
use super::survey::attribute_names;
use crate::RESERVED;

const PROGRAM: &str = "tar";
/// Of tar's messages. The first ones name the cause.
const MAX_OUTPUT: u64 = 2000;
/// With less free space after a failure, the volume counts as full.
const FULL_BYTES: u64 = 16 << 20;

struct Tar {
    child: Child,
    outputs: Vec<JoinHandle<Vec<u8>>>,
}

/// How tar ended.
struct Ended {
    is_success: bool,
    /// Warnings too.
    messages: String,
}

impl Tar {
    fn start(root: &Path, stdin: Stdio, arguments: &[String]) -> Result<Self, Error> {
        let mut command = Command::new(PROGRAM);
        // The environment holds the repository's keys, and TAR_OPTIONS would change the archive.
        command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/bin").current_dir(root).kill_on_drop(true);
        command.args(["--file=-", "--blocking-factor=128", "--numeric-owner", "--xattrs"]);
        command.args(KEPT.map(|prefix| format!("--xattrs-include={prefix}*")));
        command.arg(format!("--xattrs-exclude={NOT_KEPT}*")).args(arguments);
        let started = command.stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut child = started.map_err(Error::at(Path::new(PROGRAM)))?;
        let outputs = child.stderr.take().map(collect).into_iter().collect();
        Ok(Self { child, outputs })
    }

    async fn wait(mut self) -> Result<Ended, Error> {
        let status = self.child.wait().await.map_err(Error::at(Path::new(PROGRAM)))?;
        let mut messages = String::new();
        for output in self.outputs {
            messages += &String::from_utf8_lossy(&output.await.unwrap_or_default());
        }
        if messages.is_empty() && !status.success() {
            messages = status.to_string();
        }
        Ok(Ended { is_success: status.success(), messages: messages.trim().replace('\n', "; ") })
    }

    /// Passes all of the archive, so that its digest is checked even if tar stops reading.
    async fn feed(root: &Path, arguments: &[&str], mut contents: Contents<'_>) -> Result<Ended, Error> {
        let arguments: Vec<String> = arguments.iter().map(|argument| (*argument).to_owned()).collect();
        let mut tar = Self::start(root, Stdio::piped(), &arguments)?;
        tar.outputs.extend(tar.child.stdout.take().map(collect));
        let mut input = tar.child.stdin.take();
        while let Some((_, data)) = contents.next().await? {
            if let Some(pipe) = &mut input
                && pipe.write_all(&data).await.is_err()
            {
                input = None;
            }
        }
        drop(input);
        tar.wait().await
    }
}

/// Keeps the start of an output, and discards the rest so that tar never blocks.
fn collect(mut output: impl AsyncRead + Unpin + Send + 'static) -> JoinHandle<Vec<u8>> {
    tokio::spawn(async move {
        let mut start = Vec::new();
        _ = (&mut output).take(MAX_OUTPUT).read_to_end(&mut start).await;
        _ = tokio::io::copy(&mut output, &mut tokio::io::sink()).await;
        start
    })
}

/// The archive of `root`. It ends with an error if tar has had any complaint.
pub(super) fn create(root: &Path) -> Result<impl Stream<Item = Result<Bytes, VolumeError>> + use<>, Error> {
    // An unchanged tree must give the same bytes, or an upload could not resume. Later versions of the
    // sparse format put tar's process id into the archive.
    let arguments = [
        "--create",
        "--format=posix",
        "--sort=name",
        "--sparse-version=0.0",
        "--pax-option=exthdr.name=%d/PaxHeaders/%f,delete=atime,delete=ctime",
        "--warning=no-file-ignored",
        "--anchored",
    ];
    let mut arguments = arguments.map(str::to_owned).to_vec();
    arguments.extend(RESERVED.map(|name| format!("--exclude=./{name}")));
    arguments.push(String::from("."));
    let mut tar = Tar::start(root, Stdio::null(), &arguments)?;
    let archive = tar.child.stdout.take().ok_or_else(|| Error::Tar(String::from("it has no output")))?;
    let end = async {
        match tar.wait().await {
            Ok(Ended { is_success: true, messages }) if messages.is_empty() => None,
            Ok(Ended { messages, .. }) => Some(Err(Error::Tar(messages).into())),
            Err(error) => Some(Err(error.into())),
        }
    };
    Ok(chunks(archive).chain(stream::once(end).filter_map(std::future::ready)))
}

/// Replaces what `root` holds, durably. Returns tar's complaints, because a survey decides the outcome.
pub(super) async fn extract(root: &Path, contents: Contents<'_>) -> Result<String, Error> {
    // Opened first, so that the sync reports every failed write.
    let directory = File::open(root).map_err(Error::at(root))?;
    empty(root).map_err(Error::at(root))?;
    let arguments = ["--extract", "--same-owner", "--same-permissions", "--warning=no-timestamp"];
    let ended = Tar::feed(root, &arguments, contents).await?;
    let free = rustix::fs::fstatvfs(&directory).map_err(Error::at(root))?;
    if !ended.is_success && (free.f_bavail * free.f_frsize < FULL_BYTES || (free.f_files > 0 && free.f_ffree == 0)) {
        return Err(Error::Full(ended.messages));
    }
    rustix::fs::syncfs(&directory).map_err(Error::at(root))?;
    Ok(ended.messages)
}

/// Removes what an earlier attempt has left. New files would inherit a default ACL of the root.
fn empty(root: &Path) -> io::Result<()> {
    for name in attribute_names(root, &mut vec![0; MAX_IO as usize])? {
        rustix::fs::lremovexattr(root, &name)?;
    }
    let remove = |entry: &fs::DirEntry| match entry.file_type()?.is_dir() {
        true => fs::remove_dir_all(entry.path()),
        false => fs::remove_file(entry.path()),
    };
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        if entry.file_name() == LOST_AND_FOUND && entry.file_type()?.is_dir() {
            fs::read_dir(entry.path())?.try_for_each(|inner| remove(&inner?))?;
        } else if RESERVED.iter().all(|reserved| entry.file_name() != *reserved) {
            remove(&entry)?;
        }
    }
    Ok(())
}
