//! Direct reads that need no thread of their own.
//!
//! One task submits all queued reads with one system call and collects their completions, on the
//! caller's runtime. It only ever reports success. After an error, a timeout or a full queue, the caller
//! repeats the read on a reader thread, which handles errors and is watched for hangs.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::unix::AsyncFd;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::system::aio::{Context, Finished, Read};
use super::{AlignedBuf, PoolDevice};

/// Device reads in flight.
const DEPTH: usize = 512;
/// A read is handed to a thread after between one and two of these.
const TIMEOUT: Duration = Duration::from_secs(1);

/// A contiguous part of a read: its device, its byte offset there, and its place in the buffer.
pub(crate) type Piece = (Arc<PoolDevice>, u64, Range<usize>);

struct Request {
    pieces: Vec<Piece>,
    buffer: AlignedBuf,
    reply: oneshot::Sender<AlignedBuf>,
}

/// What the task keeps while the kernel has a request's buffer.
struct InFlight {
    reply: Option<oneshot::Sender<AlignedBuf>>,
    is_late: bool,
    devices: Vec<Arc<PoolDevice>>,
}

/// The handle that submits reads.
#[derive(Debug)]
pub(crate) struct AsyncReader(mpsc::UnboundedSender<Request>);

impl AsyncReader {
    /// Returns the reader and its task, which ends when the reader is dropped. Call this in a tokio runtime
    /// with I/O and timers.
    pub(crate) fn new() -> io::Result<(Self, impl Future<Output = ()> + Send + 'static)> {
        let context = Context::new(DEPTH)?;
        let completions = context.completions()?;
        let (sender, requests) = mpsc::unbounded_channel();
        Ok((Self(sender), run(context, completions, requests)))
    }

    /// Fills the pieces of `buffer`. `None` means that the caller must read on a thread.
    pub(crate) async fn read(&self, pieces: Vec<Piece>, buffer: AlignedBuf) -> Option<AlignedBuf> {
        let (reply, result) = oneshot::channel();
        self.0.send(Request { pieces, buffer, reply }).ok()?;
        result.await.ok()
    }
}

async fn run(
    mut context: Context<InFlight>,
    completions: AsyncFd<std::os::fd::OwnedFd>,
    mut requests: mpsc::UnboundedReceiver<Request>,
) {
    let mut batch = Vec::new();
    let mut check = std::pin::pin!(tokio::time::sleep(TIMEOUT));
    loop {
        tokio::select! {
            biased;
            Ok(mut ready) = completions.readable(), if context.is_busy() => {
                // Each completion is a new edge, so the event counter is never read.
                ready.clear_ready();
                context.reap(finish);
            }
            () = &mut check, if context.is_busy() => {
                for read in context.in_flight() {
                    if std::mem::replace(&mut read.is_late, true) {
                        read.reply = None;
                    }
                }
                check.as_mut().reset(Instant::now() + TIMEOUT);
            }
            received = requests.recv_many(&mut batch, DEPTH) => {
                if received == 0 {
                    return;
                }
                submit(&mut context, &mut batch);
            }
        }
    }
}

fn submit(context: &mut Context<InFlight>, batch: &mut Vec<Request>) {
    // These keep the descriptors open until the system call.
    let (pieces, rest): (Vec<_>, Vec<_>) = batch.drain(..).map(|read| (read.pieces, (read.buffer, read.reply))).unzip();
    let reads = pieces.iter().zip(rest).filter_map(|(pieces, (buffer, reply))| {
        let parts = pieces.iter().map(|(device, offset, range)| Some((device.async_fd()?, *offset, range.clone())));
        let parts = parts.collect::<Option<_>>()?;
        let devices: Vec<_> = pieces.iter().map(|(device, ..)| Arc::clone(device)).collect();
        devices.iter().for_each(|device| device.in_flight.begin_unwatched());
        Some(Read { parts, buffer, owner: InFlight { reply: Some(reply), is_late: false, devices } })
    });
    context.submit(reads, finish);
}

fn finish(Finished { owner, buffer, result }: Finished<InFlight>) {
    for device in &owner.devices {
        device.in_flight.end_unwatched();
        // Some file systems cannot promise that a submission does not block.
        if result.is_err_and(|kind| matches!(kind, io::ErrorKind::Unsupported | io::ErrorKind::InvalidInput)) {
            device.disable_async_reads();
        }
    }
    if let (Ok(()), Some(reply)) = (result, owner.reply) {
        let _ = reply.send(buffer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::FileDevice;
    use crate::types::IoBackend;

    #[test]
    fn reads_fill_their_pieces_and_failures_are_left_to_the_caller() {
        let dir = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let path = dir.path().join("disk");
        std::fs::write(&path, (0..=255).flat_map(|block| [block; 4096]).collect::<Vec<u8>>()).unwrap();
        std::fs::File::open(&path).unwrap().sync_all().unwrap();
        let file = FileDevice::open(&path, IoBackend::Threads).unwrap();
        crate::device::Device::read_direct_at(&file, 0, &mut [0; 4096]).unwrap();
        let device = Arc::new(PoolDevice::new(Arc::new(file)));
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let Ok((reader, task)) = AsyncReader::new() else {
                return println!("SKIPPED: the kernel has no asynchronous I/O");
            };
            let task = tokio::spawn(task);
            let read = |first: u64| {
                let pieces =
                    vec![(Arc::clone(&device), first * 4096, 0..8192), (Arc::clone(&device), 4096, 12288..16384)];
                reader.read(pieces, AlignedBuf::new(16384))
            };
            if read(0).await.is_none() && device.async_fd().is_none() {
                return println!("SKIPPED: this file system has no asynchronous direct reads");
            }
            // More than the queue holds, so some are refused.
            let all = futures_util::future::join_all((0..600).map(|n| read(n % 200))).await;
            assert!(all.iter().flatten().count() >= 16);
            for (n, buffer) in
                all.iter().enumerate().filter_map(|(n, buffer)| Some(((n % 200) as u8, buffer.as_ref()?)))
            {
                assert!(buffer.as_slice() == [[n; 4096], [n + 1; 4096], [0; 4096], [1; 4096]].concat());
            }
            assert!(read(255).await.is_none(), "it ends beyond the file");
            assert!(!device.in_flight.any());
            drop(reader);
            task.await.unwrap();
        });
    }
}
