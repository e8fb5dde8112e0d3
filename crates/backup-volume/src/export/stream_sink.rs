//! A pipe or device, which gets every byte in order. Holes are written as zeroes, because a device has old contents.

use std::fs::File;
use std::io::{self, Write as _};
use std::sync::{Arc, Mutex, PoisonError};

use ballast_backup::volume::{Sink, VolumeError};
use bytes::Bytes;
use rustix::io::Errno;

use crate::error::check_range;

static ZEROES: [u8; 1 << 16] = [0; 1 << 16];

/// Unlike other sinks, it refuses a write that starts before the end of the last one.
pub(super) struct StreamSink {
    stream: Arc<Mutex<Stream>>,
    size: u64,
}

struct Stream {
    file: File,
    position: u64,
}

impl Stream {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.position += bytes.len() as u64;
        Ok(())
    }

    fn pad_to(&mut self, offset: u64) -> io::Result<()> {
        if offset < self.position {
            return Err(io::ErrorKind::NotSeekable.into());
        }
        while self.position < offset {
            self.append(&ZEROES[..(offset - self.position).min(ZEROES.len() as u64) as usize])?;
        }
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        match rustix::fs::fsync(&self.file) {
            // Pipes and most character devices have nothing to flush.
            Err(Errno::INVAL) => Ok(()),
            result => Ok(result?),
        }
    }
}

impl StreamSink {
    pub(super) fn new(file: File, size: u64) -> Self {
        Self { stream: Arc::new(Mutex::new(Stream { file, position: 0 })), size }
    }

    async fn at(
        &self,
        offset: u64,
        work: impl FnOnce(&mut Stream) -> io::Result<()> + Send + 'static,
    ) -> Result<(), VolumeError> {
        let stream = Arc::clone(&self.stream);
        let task = tokio::task::spawn_blocking(move || {
            let mut stream = stream.lock().unwrap_or_else(PoisonError::into_inner);
            stream.pad_to(offset)?;
            work(&mut stream)
        });
        Ok(task.await??)
    }
}

impl Sink for StreamSink {
    async fn write(&self, offset: u64, data: Bytes) -> Result<(), VolumeError> {
        check_range(offset, data.len() as u64, self.size)?;
        self.at(offset, move |stream| stream.append(&data)).await
    }

    async fn finish(&self) -> Result<(), VolumeError> {
        self.at(self.size, Stream::sync).await
    }
}
