//! The two CSI handles of a shared volume.
//!
//! Applications use the volume's name. The server's PersistentVolume needs a handle of its own,
//! because one node can be both the server and a client.

const SERVER_SUFFIX: &str = ":nfs";
/// Starts the CHAP user of a server's attachment. A UUID follows, and targets accept only 36 bytes.
pub const SERVER_USER_PREFIX: &str = "nfs-";

/// The handle through which the server mounts the volume.
pub fn of_server(volume: &str) -> String {
    format!("{volume}{SERVER_SUFFIX}")
}

/// The volume's name, and whether the handle is its server's.
pub fn split(handle: &str) -> (&str, bool) {
    handle.strip_suffix(SERVER_SUFFIX).map_or((handle, false), |volume| (volume, true))
}

/// Whether an iSCSI attachment is a server's.
pub fn is_server_user(chap_user: &str) -> bool {
    chap_user.starts_with(SERVER_USER_PREFIX)
}

/// The handle that Kubernetes knows an iSCSI attachment by.
pub fn of_attachment(volume: &str, chap_user: &str) -> String {
    if is_server_user(chap_user) { of_server(volume) } else { volume.to_owned() }
}
