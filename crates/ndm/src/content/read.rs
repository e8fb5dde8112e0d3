//! Reads devices with a timeout, so that a hung disk cannot block the node disk manager.
//!
//! Each read runs on its own thread. A device is not read again until that thread has finished, so there is at most one
//! thread per device.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ballast_pool::PoolError;
use futures_util::StreamExt as _;
use tokio::task::JoinHandle;

use super::{Content, examine};

/// Bytes read from the end of a device.
const TAIL: u64 = 1 << 20;
/// Bytes read from the start of a device. VMFS has a signature at 2 MiB.
const HEAD: u64 = (2 << 20) + 4096;
/// Bounds the memory used for read buffers.
const MAX_CONCURRENT_READS: usize = 8;

/// Identifies the contents of one device. Blocks on I/O.
pub fn read(path: &Path) -> Content {
    match ballast_pool::label_of(path) {
        Ok(Some(label)) => return Content::Pool(label),
        Ok(None) => {}
        Err(PoolError::WrongVersion { found, .. }) => return Content::PoolOfOtherVersion(found),
        Err(PoolError::Io { op, source, .. }) => return Content::Unreadable(format!("{op}: {source}")),
        Err(other) => return Content::Unreadable(other.to_string()),
    }
    match examine_ends(path) {
        Ok(Content::Blank) if blkid_recognises(path) => Content::Signature { kind: "other", uuid: None },
        Ok(content) => content,
        Err(error) => Content::Unreadable(format!("read: {error}")),
    }
}

/// A second opinion, where blkid is installed: it knows formats that leave the first MiB empty, such as
/// firmware RAID. Its exit codes are 0 for one signature and 8 for several.
fn blkid_recognises(path: &Path) -> bool {
    let output = std::process::Command::new("blkid").args(["--probe", "--no-part-details", "--"]).arg(path).output();
    output.is_ok_and(|output| output.status.code() == Some(8) || output.status.success() && !output.stdout.is_empty())
}

fn examine_ends(path: &Path) -> std::io::Result<Content> {
    let mut file = File::open(path)?;
    let size = file.seek(SeekFrom::End(0))?;
    let span = TAIL.min(size);
    let mut read = |from: u64, len: u64| -> std::io::Result<Vec<u8>> {
        let mut bytes = vec![0; len as usize];
        file.seek(SeekFrom::Start(from))?;
        file.read_exact(&mut bytes)?;
        Ok(bytes)
    };
    let (head, tail) = (read(0, HEAD.min(size))?, read(size - span, span)?);
    Ok(examine(&head, &tail, size))
}

/// Reads devices concurrently, with a timeout.
#[derive(Debug)]
pub struct Probes {
    limit: Duration,
    running: HashMap<String, JoinHandle<Content>>,
}

impl Probes {
    /// `limit` is the total timeout for all devices of one [`Self::read`] call.
    pub fn new(limit: Duration) -> Self {
        Self { limit, running: HashMap::new() }
    }

    /// Reads the given `(name, path)` pairs and returns their contents by name.
    pub async fn read(&mut self, devices: Vec<(String, PathBuf)>) -> BTreeMap<String, Content> {
        self.read_with(devices, read).await
    }

    async fn read_with(
        &mut self,
        devices: Vec<(String, PathBuf)>,
        read: fn(&Path) -> Content,
    ) -> BTreeMap<String, Content> {
        let deadline = tokio::time::Instant::now() + self.limit;
        // Discard the results of timed-out reads: the name may now belong to a different device.
        self.running.retain(|_, thread| !thread.is_finished());
        let (in_flight, idle): (Vec<_>, Vec<_>) =
            devices.into_iter().partition(|(name, _)| self.running.contains_key(name));
        let in_flight = in_flight
            .into_iter()
            .map(|(name, _)| (name, Content::Unreadable("an earlier read is still in flight".to_owned())));
        let mut contents: BTreeMap<String, Content> = in_flight.collect();
        let timed_out = || Content::Unreadable(format!("timed out after {} s", self.limit.as_secs_f32()));
        let probe = |(name, path): (String, PathBuf)| async move {
            if tokio::time::Instant::now() >= deadline {
                return (name, None, None);
            }
            let mut thread = tokio::task::spawn_blocking(move || read(&path));
            match tokio::time::timeout_at(deadline, &mut thread).await {
                Ok(Ok(content)) => (name, Some(content), None),
                Ok(Err(error)) => (name, Some(Content::Unreadable(error.to_string())), None),
                Err(_) => (name, None, Some(thread)),
            }
        };
        let mut results =
            futures_util::stream::iter(idle.into_iter().map(probe)).buffer_unordered(MAX_CONCURRENT_READS);
        let mut running = Vec::new();
        while let Some((name, content, thread)) = results.next().await {
            running.extend(thread.map(|thread| (name.clone(), thread)));
            contents.insert(name, content.unwrap_or_else(timed_out));
        }
        drop(results);
        self.running.extend(running);
        contents
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn files_are_classified_as_blank_formatted_or_unreadable() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        File::create(&path).unwrap().set_len(8 << 20).unwrap();
        assert_eq!(read(&path), Content::Blank);
        std::fs::write(&path, b"XFSB").unwrap();
        assert!(matches!(read(&path), Content::Signature { kind: "xfs", .. }));
        assert!(matches!(read(&dir.path().join("missing")), Content::Unreadable(why) if why.contains("open")));
        assert!(matches!(read(dir.path()), Content::Unreadable(_)));
    }

    #[test]
    fn device_with_a_signature_beyond_the_first_mib_is_not_blank() {
        use std::os::unix::fs::FileExt as _;
        const SIZE: u64 = 64 << 20;
        let signatures: [(u64, &[u8]); 3] = [
            (1 << 20, &[0x0d, 0xd0, 0x01, 0xc0]),
            (2 << 20, &[0x5e, 0xf1, 0xab, 0x2f]),
            (SIZE - 1024, b"Intel Raid ISM Cfg Sig. 1.0.00"),
        ];
        for (at, magic) in signatures {
            let file = tempfile::NamedTempFile::new().unwrap();
            file.as_file().set_len(SIZE).unwrap();
            assert_eq!(read(file.path()), Content::Blank);
            file.as_file().write_all_at(magic, at).unwrap();
            if std::process::Command::new("blkid").arg("--version").output().is_err() {
                return eprintln!("SKIPPED: blkid is not installed");
            }
            assert!(blkid_recognises(file.path()), "at {at}");
            assert!(matches!(read(file.path()), Content::Signature { .. }), "at {at}");
        }
    }

    #[tokio::test]
    async fn a_device_that_hangs_is_read_by_one_thread_only() {
        static HANGS: AtomicBool = AtomicBool::new(true);
        /// Unblocks the read on drop. The runtime joins its threads even if the test has failed.
        struct Unblock;
        impl Drop for Unblock {
            fn drop(&mut self) {
                HANGS.store(false, Ordering::Relaxed);
            }
        }
        let unblock = Unblock;
        let slow = |path: &Path| {
            while path.ends_with("slow") && HANGS.load(Ordering::Relaxed) {
                std::thread::sleep(Duration::from_millis(1));
            }
            Content::Blank
        };
        let devices = || vec![("slow".to_owned(), "slow".into()), ("good".to_owned(), PathBuf::from("good"))];
        let mut probes = Probes::new(Duration::from_secs(3));
        for _ in 0..3 {
            let found = probes.read_with(devices(), slow).await;
            assert!(matches!(found["slow"], Content::Unreadable(_)));
            assert_eq!(found["good"], Content::Blank);
            assert_eq!(probes.running.len(), 1);
        }
        drop(unblock);
        let mut probes = Probes { limit: Duration::from_secs(60), ..probes };
        while !probes.running["slow"].is_finished() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(probes.read_with(devices(), slow).await["slow"], Content::Blank);
    }
}
