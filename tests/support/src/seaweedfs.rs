//! A private S3 server on loopback.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::s3;

const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Each has an HTTP port and a gRPC port.
const SERVICES: [&str; 4] = ["s3", "master", "volume", "filer"];

/// A SeaweedFS process with one empty bucket. Its methods block, and panic on failure.
///
/// It is killed when it is dropped, or when the thread that started it ends.
#[derive(Debug)]
pub struct SeaweedFs {
    program: PathBuf,
    directory: TempDir,
    port: u16,
    /// Keeps other tests away from the ports, also while the server is down.
    _reservation: TcpListener,
    child: Option<Child>,
}

impl SeaweedFs {
    /// The bucket that exists from the start.
    pub const BUCKET: &str = "backups";
    /// The only access key that the server accepts.
    pub const ACCESS_KEY: &str = s3::ACCESS_KEY;
    /// The secret of that key.
    pub const SECRET_KEY: &str = s3::SECRET_KEY;

    /// Starts `weed` from `target/tools` or `PATH`. Without one, it prints SKIPPED and returns `None`.
    pub fn start() -> Option<Self> {
        let program = s3::find_program("weed")?;
        let directory = tempfile::Builder::new().prefix("seaweedfs-").tempdir().expect("a temporary directory");
        let keys = format!(r#"{{"accessKey": "{}", "secretKey": "{}"}}"#, Self::ACCESS_KEY, Self::SECRET_KEY);
        let identity = format!(r#"{{"name": "test", "credentials": [{keys}], "actions": ["Admin"]}}"#);
        fs::write(directory.path().join("s3.json"), format!(r#"{{"identities": [{identity}]}}"#)).expect("s3.json");
        let (port, _reservation) = s3::reserve_ports();
        let mut server = Self { program, directory, port, _reservation, child: None };
        server.restart();
        Some(server)
    }

    /// The S3 endpoint, such as `http://127.0.0.1:20001`.
    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Sends SIGKILL, and waits for the process to end.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().ok();
            child.wait().ok();
            // No option moves these sockets.
            for (port, service) in (self.port + 1..).step_by(2).zip(SERVICES) {
                fs::remove_file(format!("/tmp/seaweedfs-{service}-grpc-{port}.sock")).ok();
            }
        }
    }

    /// Starts the server again on the same ports and data, and waits until it serves reads and writes.
    pub fn restart(&mut self) {
        self.kill();
        let directory = self.directory.path();
        let log = File::create(directory.join("log")).expect("a log file");
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "--"]).arg(&self.program).args([
            "-logtostderr=true",
            "server",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-dir=.",
            "-master.telemetry=false",
            // Without peers, there is no election to wait for.
            "-master.peers=none",
            "-master.volumeSizeLimitMB=4096",
            "-volume.max=32",
            "-volume.minFreeSpace=0",
            "-filer",
            "-filer.localSocket=filer.sock",
            "-s3",
            "-s3.config=s3.json",
            "-s3.iam=false",
            "-s3.port.iceberg=0",
            "-s3.localSocket=s3.sock",
        ]);
        for (port, service) in (self.port..).step_by(2).zip(SERVICES) {
            command.arg(format!("-{service}.port={port}")).arg(format!("-{service}.port.grpc={}", port + 1));
        }
        // It must see neither the user's keys nor their SeaweedFS configuration.
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.env("HOME", directory).env("TMPDIR", directory).current_dir(directory);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.child = Some(command.spawn().expect("setpriv starts"));
        self.wait_until_ready();
    }

    fn wait_until_ready(&mut self) {
        let began = Instant::now();
        // In its own bucket, so that the tests' bucket stays empty.
        let probe = "probe/object";
        for (method, path) in [("PUT", Self::BUCKET), ("PUT", "probe"), ("PUT", probe), ("GET", probe)] {
            // 409 means that the bucket exists.
            while !matches!(self.request(method, path).as_str(), "200" | "409") {
                let ended = self.child.as_mut().and_then(|child| child.try_wait().ok().flatten());
                if ended.is_some() || began.elapsed() > START_TIMEOUT {
                    let log = fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
                    panic!("SeaweedFS is not ready for {method} {path} (exit status {ended:?}):\n{log}");
                }
                std::thread::sleep(Duration::from_millis(100));
            }
        }
    }

    /// Returns the HTTP status.
    fn request(&self, method: &str, path: &str) -> String {
        let body: &[&str] = if method == "PUT" && path.contains('/') { &["--data-binary", "ready"] } else { &[] };
        s3::request(method, &format!("{}/{path}", self.endpoint()), body)
    }
}

impl Drop for SeaweedFs {
    fn drop(&mut self) {
        self.kill();
    }
}
