//! Configures, starts and supervises nfs-ganesha.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use super::watchdog::Probes;
use super::{Error, Options};
use crate::records::{READERS, WRITERS};

pub(super) const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 20490);
/// A node that is silent for this long loses its locks.
const LEASE_SECONDS: u32 = 30;
/// How long a new server waits for a node to reclaim its locks.
const GRACE_SECONDS: u32 = 60;
/// How long nfs-ganesha may be unresponsive while the volume works.
const HANG_TIMEOUT: Duration = Duration::from_secs(90);
const PING_INTERVAL: Duration = Duration::from_secs(10);

/// Returns once it responds.
pub(super) async fn start(options: &Options, state: &Path, device_cache: &Path) -> Result<Child, Error> {
    let file = options.scratch.join("ganesha.conf");
    std::fs::write(&file, configuration(options, state)).map_err(|error| Error::Io("write ganesha.conf", error))?;
    // Clients repeat their uncommitted writes only if the epoch has changed. Its default is the time of day.
    let epoch = Uuid::new_v4().as_fields().0 >> 1;
    let mut command = Command::new("ganesha.nfsd");
    command.args(["-F", "-L", "STDERR", "-E", &epoch.to_string(), "-f"]).arg(file);
    command.arg("-p").arg(options.scratch.join("ganesha.pid")).env("BLKID_FILE", device_cache);
    let child = command.stdin(Stdio::null()).kill_on_drop(true).spawn();
    let mut child = child.map_err(|error| Error::Io("run ganesha.nfsd, which only the NFS image has", error))?;
    let responds = async {
        while ping().await.is_err() {
            sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        error = exit(&mut child) => return Err(error),
        result = timeout(HANG_TIMEOUT, responds) => result.map_err(|_| Error::Timeout("nfs-ganesha to export the volume"))?,
    }
    Ok(child)
}

/// Returns when it has exited or hangs.
pub(super) async fn supervise(child: &mut Child, probes: Probes) -> Error {
    let hang = async {
        let mut excused = Instant::now();
        while excused.elapsed() < HANG_TIMEOUT {
            sleep(PING_INTERVAL).await;
            if ping().await.is_ok() || probes.is_stalled() {
                excused = Instant::now();
            }
        }
    };
    tokio::select! {
        error = exit(child) => error,
        () = hang => Error::Timeout("a response from nfs-ganesha"),
    }
}

async fn exit(child: &mut Child) -> Error {
    child.wait().await.map_or_else(|error| Error::Io("wait for nfs-ganesha", error), Error::Exited)
}

/// Asks for the export's root, because nfs-ganesha also runs if it could not open the export. Clients
/// would then get errors instead of waiting. NFS 4.0 needs no session for this (RFC 5531 and RFC 7530).
async fn ping() -> io::Result<()> {
    // Record mark, xid, CALL, RPC version, NFS, its version, COMPOUND.
    const HEADER: [u32; 7] = [1 << 31 | 76, 1, 0, 2, 100_003, 4, 1];
    // AUTH_SYS as root, and no verifier.
    const CREDENTIALS: [u32; 9] = [1, 20, 0, 0, 0, 0, 0, 0, 0];
    // No tag, minor version 0, one operation: PUTROOTFH.
    const COMPOUND: [u32; 4] = [0, 0, 1, 24];
    let call = async {
        let socket = TcpSocket::new_v4()?;
        socket.bind((Ipv4Addr::new(127, READERS, 0, 0), 0).into())?;
        let mut stream = socket.connect(ADDRESS).await?;
        let words = HEADER.iter().chain(&CREDENTIALS).chain(&COMPOUND);
        stream.write_all(&words.flat_map(|word| word.to_be_bytes()).collect::<Vec<u8>>()).await?;
        // After the record mark, xid and REPLY, everything up to the NFS status is 0 on success.
        // The rest is read too, or closing would reset the connection, which nfs-ganesha logs.
        let mut reply = [0; 48];
        stream.read_exact(&mut reply).await?;
        if reply[12..32] == [0; 20] { Ok(()) } else { Err(io::Error::other("the export is not available")) }
    };
    timeout(PING_INTERVAL, call).await?
}

/// Clients reclaim their locks only from a server with the same owner and scope (RFC 8881, section 2.10.4).
fn configuration(options: &Options, state: &Path) -> String {
    let (uid, export, state, port) = (options.uid, options.export.display(), state.display(), ADDRESS.port());
    // nfs-ganesha rejects an IPv4 address in a pod without one. The export still admits only the gate.
    let has_ipv4 = std::fs::read_to_string("/proc/net/route").is_ok_and(|routes| routes.lines().count() > 1);
    let bind = if has_ipv4 { format!("Bind_addr = {};", ADDRESS.ip()) } else { String::new() };
    // Marking the process as an I/O flusher would need CAP_SYS_RESOURCE.
    format!(
        r#"NFS_CORE_PARAM {{
    Protocols = 4; NFS_Port = {port}; {bind}
    Enable_UDP = false; Enable_NLM = false; Enable_RQUOTA = false; Clustered = false;
    RPC_Max_Connections = 4096; Allow_Set_Io_Flusher_Fail = true;
}}
NFS_KRB5 {{ Active_krb5 = false; }}
NFSv4 {{
    Minor_Versions = 0, 1;
    Server_Owner = "{uid}"; Server_Scope = "{uid}";
    Lease_Lifetime = {LEASE_SECONDS}; Grace_Period = {GRACE_SECONDS};
    RecoveryBackend = fs; RecoveryRoot = "{state}";
    Only_Numeric_Owners = true; UseGetpwnam = true;
    PNFS_MDS = false; PNFS_DS = false;
}}
LOG {{ Components {{ DBUS = FATAL; NFS_CB = FATAL; TIRPC = WARN; THREAD = WARN; }} }}
EXPORT {{
    Export_Id = 1; Path = "{export}"; Pseudo = "/";
    Protocols = 4; Transports = TCP; SecType = sys; Squash = No_Root_Squash; Access_Type = None;
    FSAL {{ Name = VFS; }}
    CLIENT {{ Clients = 127.{WRITERS}.0.0/16; Protocols = 4; Access_Type = RW; }}
    CLIENT {{ Clients = 127.{READERS}.0.0/16; Protocols = 4; Access_Type = RO; }}
}}
"#
    )
}
