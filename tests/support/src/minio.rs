//! A private MinIO server on loopback.

use std::fs::{self, File};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::s3;

const START_TIMEOUT: Duration = Duration::from_secs(120);
const RETENTION: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
    <Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";

/// A MinIO process with two empty buckets. It accepts the keys of [`crate::SeaweedFs`].
///
/// It is killed when it is dropped, or when the thread that started it ends.
#[derive(Debug)]
pub struct Minio {
    child: Child,
    directory: TempDir,
    port: u16,
    _reservation: TcpListener,
}

impl Minio {
    /// A plain bucket.
    pub const BUCKET: &str = "backups";
    /// A versioned bucket with Object Lock and a default retention.
    pub const LOCKED_BUCKET: &str = "locked";

    /// Starts `minio` from `target/tools` or `PATH`. Without one, it prints SKIPPED and returns `None`.
    pub fn start() -> Option<Self> {
        let program = s3::find_program("minio")?;
        let directory = tempfile::Builder::new().prefix("minio-").tempdir().expect("a temporary directory");
        let (port, _reservation) = s3::reserve_ports();
        let log = File::create(directory.path().join("log")).expect("a log file");
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "--"]).arg(program).args(["server", "--quiet", "data"]);
        command.arg(format!("--address=127.0.0.1:{port}"));
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("HOME", directory.path());
        command.env("MINIO_ROOT_USER", s3::ACCESS_KEY).env("MINIO_ROOT_PASSWORD", s3::SECRET_KEY);
        // It must not look for updates, open a console port, or refuse a directory on the root disk.
        command.env("MINIO_UPDATE", "off").env("MINIO_BROWSER", "off").env("MINIO_CI_CD", "on");
        command.current_dir(directory.path()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let mut server = Self { child: command.spawn().expect("setpriv starts"), directory, port, _reservation };
        server.put(Self::BUCKET, &[]);
        server.put(Self::LOCKED_BUCKET, &["--header", "x-amz-bucket-object-lock-enabled: true"]);
        server.put(&format!("{}?object-lock=", Self::LOCKED_BUCKET), &["--data-binary", RETENTION]);
        Some(server)
    }

    /// The S3 endpoint, such as `http://127.0.0.1:20001`.
    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    fn put(&mut self, path: &str, arguments: &[&str]) {
        let began = Instant::now();
        loop {
            let status = s3::request("PUT", &format!("{}/{path}", self.endpoint()), arguments);
            if status == "200" {
                return;
            }
            if began.elapsed() > START_TIMEOUT || !matches!(self.child.try_wait(), Ok(None)) {
                let log = fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
                panic!("MinIO responds to PUT {path} with status {status}:\n{log}");
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
