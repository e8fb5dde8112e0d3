//! A private Azurite server on loopback. It is Microsoft's emulator of Azure Blob Storage.

use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use data_encoding::BASE64;
use ring::hmac;
use tempfile::TempDir;

use crate::s3;

const START_TIMEOUT: Duration = Duration::from_secs(120);

/// An Azurite process with one empty container. It is killed when it is dropped, or when its thread ends.
#[derive(Debug)]
pub struct Azurite {
    child: Child,
    port: u16,
    _directory: TempDir,
    _reservation: TcpListener,
}

impl Azurite {
    /// The storage account.
    pub const ACCOUNT: &str = "tests";
    /// Its key, in Base64.
    pub const KEY: &str = "dGVzdC1zZWNyZXQta2V5";
    /// Its container.
    pub const CONTAINER: &str = "backups";

    /// Starts `azurite-blob` from `target/tools` or `PATH`. Without one, it prints SKIPPED and returns `None`.
    pub fn start() -> Option<Self> {
        let program = s3::find_program("azurite-blob")?;
        let _directory = tempfile::Builder::new().prefix("azurite-").tempdir().expect("a temporary directory");
        let (port, _reservation) = s3::reserve_ports();
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "--"]).arg(program).args(["--blobPort", &port.to_string()]);
        command.args(["--silent", "--inMemoryPersistence", "--disableTelemetry", "--skipApiVersionCheck"]);
        command.env("AZURITE_ACCOUNTS", format!("{}:{}", Self::ACCOUNT, Self::KEY));
        command.current_dir(_directory.path()).stdin(Stdio::null()).stdout(Stdio::null());
        let mut server = Self { child: command.spawn().expect("setpriv starts"), port, _directory, _reservation };
        let began = Instant::now();
        loop {
            let status = server.create_container();
            if status == "201" {
                return Some(server);
            }
            let is_running = matches!(server.child.try_wait(), Ok(None));
            assert!(is_running && began.elapsed() < START_TIMEOUT, "Azurite responds with status {status}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// The account's endpoint, such as `http://127.0.0.1:20001/tests`.
    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}/{}", self.port, Self::ACCOUNT)
    }

    /// Returns the HTTP status.
    fn create_container(&self) -> String {
        let (account, container) = (Self::ACCOUNT, Self::CONTAINER);
        let now = jiff::Timestamp::try_from(SystemTime::now()).expect("a valid time");
        let date = format!("x-ms-date:{}", now.strftime("%a, %d %b %Y %H:%M:%S GMT"));
        let signed = format!("PUT{}{date}\n/{account}/{account}/{container}\nrestype:container", "\n".repeat(12));
        let key = hmac::Key::new(hmac::HMAC_SHA256, &BASE64.decode(Self::KEY.as_bytes()).expect("Base64"));
        let signature = BASE64.encode(hmac::sign(&key, signed.as_bytes()).as_ref());
        let authorization = format!("Authorization: SharedKey {account}:{signature}");
        let url = format!("{}/{container}?restype=container", self.endpoint());
        s3::unsigned_request("PUT", &url, &["--header", &date, "--header", &authorization])
    }
}

impl Drop for Azurite {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
