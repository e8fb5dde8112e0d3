//! NVMe/TCP sessions, through `/dev/nvme-fabrics` and sysfs. The kernel holds all their state.
//!
//! The kernel opens the first sockets in the caller's network namespace, and Linux 6.1 reconnects in the initial one.
//! The plugin must therefore run on the host's network.

mod controller;
mod kernel;
#[cfg(test)]
mod tests;

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use ballast_api::Frontend;
use ballast_api::nvme::{HOST_PREFIX, Key, SERVICE_PORTS, host_proof, split_host};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use self::controller::{Controller, State};
use super::sysfs::{self, attribute};
use crate::attachment::Attachment;
use crate::node::error::{Fault, Result};
use crate::node::host::{Link, PATH_TIMEOUT, Session};
use crate::node::request::VolumeId;

/// The kernel's default is one for each CPU. Each is a connection that must authenticate again after an outage.
const IO_QUEUES: u32 = 2;
/// The failover probe waits this long for a Keep Alive.
const KEEP_ALIVE_SECONDS: u32 = 5;
const KEY_ATTRIBUTE: &str = "dhchap_secret";
const HOST_ATTRIBUTE: &str = "hostnqn";

/// How a host proves its attachment. Deliberately not `Debug`.
struct Credentials {
    /// It ends with a secret if there is no key.
    host: String,
    /// `None` if the kernel lacks authentication.
    key: Option<String>,
}

pub(super) struct Nvme {
    /// The parent of `dev`, `proc` and `sys`.
    root: PathBuf,
    host_root: PathBuf,
    /// Set by the first login. A node without NVMe volumes loads no module.
    is_needed: AtomicBool,
    /// Whether the module is known to be there, so that it is not looked for again.
    is_installed: AtomicBool,
    ignores_keys: OnceLock<bool>,
}

impl Nvme {
    pub(super) fn new(root: PathBuf, host_root: PathBuf) -> Self {
        let (is_needed, is_installed) = Default::default();
        Self { root, host_root, is_needed, is_installed, ignores_keys: OnceLock::new() }
    }

    pub(super) fn check(&self) -> Result<()> {
        if self.is_needed.load(Ordering::Relaxed) {
            return kernel::prepare(&self.root, &self.host_root);
        }
        if !self.is_installed.load(Ordering::Relaxed) {
            kernel::check_installed(&self.root, &self.host_root)?;
            self.is_installed.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    fn credentials(&self, attachment: &Attachment) -> Result<Credentials> {
        let (host, secret) = (format!("{HOST_PREFIX}{}", attachment.chap_user), attachment.chap_secret.as_bytes());
        if !kernel::accepts_keys(&self.root)? || *self.ignores_keys.get_or_init(|| kernel::ignores_keys(&self.root)) {
            return Ok(Credentials { host: host + &host_proof(secret), key: None });
        }
        let key =
            Key::of_secret(secret).map_err(|_| Fault::argument("publish_context.chapSecret", "is not a valid key"))?;
        Ok(Credentials { host, key: Some(key.to_text()) })
    }

    pub(super) fn sessions(&self, volume: Option<&VolumeId>) -> Result<Vec<Session>> {
        let mut all = controller::list(&self.root, volume)?;
        all.sort_by(|a, b| (&a.volume, &a.user).cmp(&(&b.volume, &b.user)));
        let groups = all.chunk_by(|a, b| a.volume == b.volume && a.user == b.user);
        Ok(groups.filter_map(|controllers| self.session(controllers)).collect())
    }

    fn session(&self, controllers: &[Controller]) -> Option<Session> {
        let Controller { volume, user, .. } = controllers.first()?;
        let has = |state: State| controllers.iter().any(|controller| controller.state == state);
        let link = Link::Nvme {
            lacks_path: self.missing_port(controllers).is_some() || is_misrouted(controllers),
            only_standby: has(State::Standby) && !has(State::Serving),
        };
        let disk = controllers.iter().find_map(|controller| {
            let block = self.root.join("sys/block").join(controller.disk.as_ref()?);
            let uuid = attribute(&block, "uuid")?;
            sysfs::disk(block, uuid)
        });
        Some(Session { volume: volume.clone(), link, user: user.clone(), logged_in: has(State::Serving), disk })
    }

    fn missing_port(&self, controllers: &[Controller]) -> Option<u16> {
        if !kernel::has_multipath(&self.root) || controllers.iter().any(|one| one.state == State::Deleting) {
            return None;
        }
        let ports: Vec<u16> = controllers.iter().filter_map(|controller| Some(controller.portal?.port())).collect();
        SERVICE_PORTS.into_iter().find(|port| !ports.contains(port))
    }

    /// One path is enough; the monitor adds the other.
    pub(super) fn login(&self, attachment: &Attachment) -> Result<()> {
        self.is_needed.store(true, Ordering::Relaxed);
        self.check()?;
        let credentials = self.credentials(attachment)?;
        let connect =
            |port| self.connect(SocketAddr::new(attachment.portal.ip(), port), &attachment.target, &credentials);
        if kernel::has_multipath(&self.root) {
            let [first, second] = SERVICE_PORTS.map(connect);
            second.or(first)
        } else if attachment.needs_multipath {
            Err(Fault::NoNvmeMultipath)
        } else {
            // A second controller would be a second disk.
            connect(SERVICE_PORTS[0])
        }
    }

    pub(super) fn restore_paths(&self, session: &Session) -> Result<()> {
        let controllers = self.controllers(session)?;
        if is_misrouted(&controllers) {
            return controllers.iter().try_for_each(|controller| trigger(controller, "reset_controller"));
        }
        let existing = controllers.iter().find_map(|one| Some((one.portal?.ip(), &one.directory)));
        let (Some((ip, directory)), Some(port)) = (existing, self.missing_port(&controllers)) else { return Ok(()) };
        let read = |name: &str| {
            let text =
                fs::read_to_string(directory.join(name)).map_err(Fault::io("read a controller's credentials"))?;
            Ok::<_, Fault>(text.trim().to_owned())
        };
        let host = read(HOST_ATTRIBUTE)?;
        let key = split_host(&host).1.is_none().then(|| read(KEY_ATTRIBUTE)).transpose()?;
        let target = Frontend::Nvme.qualify(session.volume.as_str());
        self.connect(SocketAddr::new(ip, port), &target, &Credentials { host, key })
    }

    /// Needs no response from the target, and fails the queued I/O.
    pub(super) fn logout(&self, session: &Session) -> Result<()> {
        self.controllers(session)?.iter().try_for_each(|controller| trigger(controller, "delete_controller"))
    }

    /// A standby may still have the old size. The kernel would adopt that, and disable the paths that disagree.
    pub(super) fn rescan(&self, session: &Session) -> Result<()> {
        let mut serving = self.controllers(session)?.into_iter().filter(|one| one.state == State::Serving);
        serving.try_for_each(|controller| trigger(&controller, "rescan_controller"))
    }

    fn controllers(&self, session: &Session) -> Result<Vec<Controller>> {
        let all = controller::list(&self.root, Some(&session.volume))?;
        Ok(all.into_iter().filter(|controller| controller.user == session.user).collect())
    }

    /// The controller reconnects for ever, so no outage removes the disk. Its I/O does not wait for ever, so that an
    /// unmount or a shutdown ends.
    fn connect(&self, portal: SocketAddr, target: &str, credentials: &Credentials) -> Result<()> {
        let Credentials { host, key } = credentials;
        let secret_attribute = if key.is_some() { KEY_ATTRIBUTE } else { HOST_ATTRIBUTE };
        let key = key.as_ref().map(|key| format!(",dhchap_secret={key}")).unwrap_or_default();
        let (ip, port, id, timeout) = (portal.ip(), portal.port(), host_id(host), PATH_TIMEOUT.as_secs());
        let options = format!(
            "transport=tcp,traddr={ip},trsvcid={port},nqn={target},hostnqn={host},hostid={id},nr_io_queues={IO_QUEUES},\
             keep_alive_tmo={KEEP_ALIVE_SECONDS},reconnect_delay=1,ctrl_loss_tmo=-1,fast_io_fail_tmo={timeout}{key}\n"
        );
        write(&self.root.join(kernel::FABRICS), &options).map_err(|source| Fault::Connect { portal, source })?;
        // Linux lets every user read the host NQN, and 6.1 the key too, also in a pod.
        for controller in controller::list(&self.root, VolumeId::from_target(target).as_ref())? {
            let attribute = controller.directory.join(secret_attribute);
            if let Err(error) = fs::set_permissions(attribute, Permissions::from_mode(0o600)) {
                tracing::warn!(volume = controller.volume.as_str(), %error, "cannot restrict access to an NVMe key");
            }
        }
        Ok(())
    }
}

/// Both ports led to the standby while it was the only ready pod. A live controller does not follow a new route.
fn is_misrouted(controllers: &[Controller]) -> bool {
    controllers.len() > 1 && controllers.iter().all(|controller| controller.state == State::Standby)
}

/// Recent kernels refuse a host NQN with two ids, and an id with two host NQNs.
fn host_id(host_nqn: &str) -> Uuid {
    let digest: [u8; 32] = Sha256::digest(host_nqn).into();
    Uuid::from_bytes(std::array::from_fn(|index| digest[index]))
}

fn trigger(controller: &Controller, action: &str) -> Result<()> {
    let path = controller.directory.join(action);
    match write(&path, "1") {
        // The controller is already being deleted.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.map_err(Fault::io(format!("write to {}", path.display()))),
    }
}

/// Never creates the file.
fn write(path: &Path, text: &str) -> io::Result<()> {
    File::options().append(true).open(path)?.write_all(text.as_bytes())
}
