//! Failures of node operations, and their gRPC codes.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use tonic::{Code, Status};

pub(super) type Result<T, E = Fault> = std::result::Result<T, E>;

/// Messages end up in pod events, so none may contain a CHAP secret or an NVMe key.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error("{field} {problem}")]
    Argument { field: &'static str, problem: String },
    #[error("another operation on this volume is in progress")]
    Busy,
    #[error("CStorVolume {0} does not exist")]
    NoVolume(String),
    #[error("the volume is not mounted at {0}")]
    NotMounted(PathBuf),
    #[error("{0} is already mounted with a different access type, file system or read-only setting")]
    Incompatible(PathBuf),
    #[error("{0} is a mount of something other than this volume")]
    Occupied(PathBuf),
    #[error("the mount at {0} did not propagate; the kubelet directory needs mountPropagation Bidirectional")]
    NotPropagated(PathBuf),
    #[error("the volume is still published at {0}")]
    Published(PathBuf),
    #[error("a pod from before this node was fenced or detached still has the volume at {0}; delete that pod")]
    StaleMount(PathBuf),
    #[error("{reason}; delete the pod that uses {path} so that the volume can be mounted again")]
    StaleInUse { reason: &'static str, path: PathBuf },
    #[error("the attachment in publish_context has been revoked")]
    Revoked,
    #[error("the session is reconnecting; check the volume's target pod")]
    Reconnecting,
    #[error("cannot log in to the volume's NFS server: {0}")]
    NoServer(String),
    #[error("iscsid is not running on this node; install open-iscsi and start iscsid")]
    NoIscsid,
    #[error("iscsiadm was not found on this node; install open-iscsi")]
    NoIscsiadm,
    #[error("cannot load the kernel module nvme-tcp on this node ({0}); install it, or use protocol iscsi")]
    NoNvmeTcp(String),
    /// Like [`Self::NoNvmeTcp`], on a node that has not needed the module yet.
    #[error("the kernel module nvme-tcp is not installed on this node ({0}); only NVMe volumes need it")]
    NvmeTcpNotInstalled(String),
    #[error(
        "this node is a container, as with kind, k3d or minikube on Docker, and Linux's initiators do not work in one; \
         use virtual or physical machines as nodes"
    )]
    InContainer,
    #[error("an NVMe volume with two targets needs native multipath; boot this node with nvme_core.multipath=Y")]
    NoNvmeMultipath,
    #[error("cannot connect to {portal} over NVMe/TCP: {source}; check the volume's target pod and the kernel log")]
    Connect { portal: SocketAddr, source: io::Error },
    #[error("disk {disk} has serial number {found:?}, but the volume's is {expected:?}")]
    WrongSerial { disk: String, found: String, expected: String },
    #[error("disk {disk} is held by {holder}; if that is a multipath map, blacklist vendor BALLAST in multipath.conf")]
    Held { disk: String, holder: String },
    #[error("the volume has no {wanted} file system and will not be formatted: {reason}")]
    WillNotFormat { wanted: &'static str, reason: &'static str },
    #[error(
        "the volume is encrypted, but the request has no passphrase; its StorageClass must name a node-stage and \
         node-publish Secret with the key `passphrase`"
    )]
    NoPassphrase,
    #[error("the passphrase in the Secret does not unlock the volume; nothing was changed")]
    WrongPassphrase,
    #[error("the volume has no LUKS header and will not be encrypted: {0}")]
    WillNotEncrypt(&'static str),
    #[error("fsType is {wanted}, but the volume contains {found}")]
    WrongFileSystem { wanted: &'static str, found: &'static str },
    #[error("the file system is mounted read-only and cannot be expanded")]
    ReadOnly,
    #[error("{0}")]
    Freeze(String),
    #[error("timed out waiting for {0}")]
    Timeout(String),
    #[error("{program} failed ({status}): {output}")]
    Program { program: String, status: std::process::ExitStatus, output: String },
    #[error("cannot {action}: {source}")]
    Io { action: String, source: io::Error },
    #[error(transparent)]
    Record(#[from] ballast_api::k8s::records::RecordError),
    #[error("Kubernetes API request failed: {0}")]
    Api(#[source] Box<kube::Error>),
}

impl Fault {
    pub(super) fn argument(field: &'static str, problem: impl Into<String>) -> Self {
        Self::Argument { field, problem: problem.into() }
    }

    /// For `map_err`; `action` completes "cannot ...".
    pub(super) fn io<E: Into<io::Error>>(action: impl Into<String>) -> impl FnOnce(E) -> Self {
        |source| Self::Io { action: action.into(), source: source.into() }
    }
}

impl From<Fault> for Status {
    fn from(fault: Fault) -> Self {
        let code = match fault {
            Fault::Argument { .. } => Code::InvalidArgument,
            Fault::Busy => Code::Aborted,
            Fault::NoVolume(_) | Fault::NotMounted(_) => Code::NotFound,
            Fault::Incompatible(_) => Code::AlreadyExists,
            Fault::Occupied(_)
            | Fault::NotPropagated(_)
            | Fault::Published(_)
            | Fault::StaleMount(_)
            | Fault::StaleInUse { .. }
            | Fault::Revoked
            | Fault::NoIscsid
            | Fault::NoIscsiadm
            | Fault::NoNvmeTcp(_)
            | Fault::NvmeTcpNotInstalled(_)
            | Fault::InContainer
            | Fault::NoNvmeMultipath
            | Fault::WrongSerial { .. }
            | Fault::Held { .. }
            | Fault::WillNotFormat { .. }
            | Fault::NoPassphrase
            | Fault::WrongPassphrase
            | Fault::WillNotEncrypt(_)
            | Fault::WrongFileSystem { .. }
            | Fault::Freeze(_)
            | Fault::ReadOnly => Code::FailedPrecondition,
            Fault::Reconnecting | Fault::Connect { .. } | Fault::NoServer(_) | Fault::Timeout(_) | Fault::Api(_) => {
                Code::Unavailable
            }
            Fault::Program { .. } | Fault::Io { .. } | Fault::Record(_) => Code::Internal,
        };
        Self::new(code, fault.to_string())
    }
}
