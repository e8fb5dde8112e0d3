//! The registry of targets and their sessions.
//!
//! A session is listed from its login until its last device call has returned. A new login from the
//! same initiator port (name and ISID) waits for that (session reinstatement, RFC 7143 section
//! 6.3.5). Two attached users are two hosts, even if they report the same name, as cloned machines do.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockWriteGuard};

use ballast_api::Frontend;
use ballast_client::{Attachments, BlockDevice};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Duration, sleep, timeout};

use super::access::{self, TargetAccess};
use super::budget::Budget;
use super::hosts::Hosts;
use super::throttle::Throttle;
use super::{ServerConfig, ServerError};
use crate::iscsi::digest::Digests;
use crate::iscsi::login::{Access, Challenge, ChapAccount, Directory, LoginOutcome, LoginStatus, PORTAL_GROUP};
use crate::iscsi::session::TargetList;
use crate::latency::Latency;
use crate::nvme::health::HealthCounters;
use crate::scsi::{Attention, InitiatorPort, LogicalUnit};

/// How often a login checks whether its device is ready.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How often a probe looks for new sessions.
const PROBE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A message to a session's task.
#[derive(Debug)]
pub(super) enum Control {
    /// Close the session. The reason is logged.
    Close(&'static str),
    /// Request a logout from the initiator, then close.
    RequestLogout,
    /// Notify the initiator that the session is dropped, then close.
    Drop,
    /// Abort all tasks, after another session's reset or preemption. Acknowledge when none is left.
    Reset(Option<Attention>, oneshot::Sender<()>),
    /// Acknowledge when the initiator has proved that it still uses the session.
    Probe(oneshot::Sender<()>),
}

/// The identity of a session, for status reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionInfo {
    /// InitiatorName, or the host NQN.
    pub initiator: String,
    /// Initiator session id; zero for NVMe.
    pub isid: [u8; 6],
    /// Target session handle, or the NVMe controller id.
    pub tsih: u16,
    /// The initiator's address.
    pub connected_from: SocketAddr,
    /// Digests in use.
    pub digests: Digests,
}

struct SessionHandle {
    id: u64,
    port: Arc<InitiatorPort>,
    info: SessionInfo,
    chap_user: Option<String>,
    control: mpsc::UnboundedSender<Control>,
    ended: watch::Receiver<()>,
    responds_to_probes: bool,
}

impl SessionHandle {
    fn reset(&self, attention: Option<Attention>) -> Option<oneshot::Receiver<()>> {
        let (ack, done) = oneshot::channel();
        self.control.send(Control::Reset(attention, ack)).is_ok().then_some(done)
    }
}

/// A target: LUN 0 and its sessions.
pub(super) struct Target<D> {
    pub(super) unit: Arc<LogicalUnit<D>>,
    pub(super) latency: Latency,
    pub(super) throttle: Arc<Throttle>,
    /// An NVMe command has waited for the device in vain, and none has reached it since.
    pub(super) is_unavailable: AtomicBool,
    pub(super) health: HealthCounters,
    access: RwLock<TargetAccess>,
    sessions: Mutex<Sessions>,
}

#[derive(Default)]
struct Sessions {
    list: Vec<SessionHandle>,
    /// The target has been removed, so logins in progress must fail.
    removed: bool,
    /// New logins fail with a retryable status.
    closed: bool,
}

/// A session's entry in its target's list. Dropping it removes the entry and wakes the tasks that
/// wait for the session to end.
pub(super) struct Registration<D> {
    pub(super) target: Arc<Target<D>>,
    pub(super) port: Arc<InitiatorPort>,
    id: u64,
    _ended: watch::Sender<()>,
}

impl<D> Registration<D> {
    pub(super) fn note_probe_response(&self) {
        let mut sessions = self.target.lock();
        sessions.list.iter_mut().filter(|own| own.id == self.id).for_each(|own| own.responds_to_probes = true);
    }

    /// Whether the initiator has responded to a probe in any of its sessions.
    pub(super) fn initiator_responds_to_probes(&self) -> bool {
        let sessions = self.target.lock();
        let own = sessions.list.iter().find(|own| own.id == self.id).map(|own| &own.info.initiator);
        sessions.list.iter().any(|other| other.responds_to_probes && Some(&other.info.initiator) == own)
    }
}

impl<D> Drop for Registration<D> {
    fn drop(&mut self) {
        self.target.unit.reservations.nexus_lost(&self.port);
        self.target.lock().list.retain(|h| h.id != self.id);
    }
}

impl<D> Target<D> {
    fn lock(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_access(&self, access: TargetAccess) {
        *self.access.write().unwrap_or_else(PoisonError::into_inner) = access;
    }

    pub(super) fn set_closed(&self, closed: bool) {
        self.lock().closed = closed;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.lock().closed
    }

    pub(super) fn access(&self) -> TargetAccess {
        self.access.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn authorize(&self, initiator: &str) -> Result<Access, LoginStatus> {
        self.access.read().unwrap_or_else(PoisonError::into_inner).authorize(initiator)
    }

    pub(super) fn session_infos(&self) -> Vec<SessionInfo> {
        self.lock().list.iter().map(|h| h.info.clone()).collect()
    }

    /// Returns when a session of this CHAP user has proved that its initiator is alive. That may be
    /// never, so the caller sets a timeout.
    pub(super) async fn until_alive(&self, chap_user: &str) {
        let (mut probed, mut responses) = (BTreeSet::new(), Vec::new());
        loop {
            for handle in self.lock().list.iter().filter(|handle| handle.chap_user.as_deref() == Some(chap_user)) {
                if probed.insert(handle.id) {
                    let (alive, response) = oneshot::channel();
                    _ = handle.control.send(Control::Probe(alive));
                    responses.push(response);
                }
            }
            sleep(PROBE_POLL_INTERVAL).await;
            if responses.iter_mut().any(|response| response.try_recv().is_ok()) {
                return;
            }
        }
    }

    fn broadcast(&self, mut message: impl FnMut() -> Control) {
        for handle in &self.lock().list {
            let _ = handle.control.send(message());
        }
    }

    /// Resets all sessions except `own`. Each receiver resolves when its session has no tasks left.
    pub(super) fn reset_others(
        &self,
        own: &Registration<D>,
        attention: Attention,
        drop_sessions: bool,
    ) -> Vec<oneshot::Receiver<()>> {
        if attention == Attention::Reset {
            self.unit.reservations.reset();
        }
        let mut acks = Vec::new();
        for handle in self.lock().list.iter().filter(|h| h.id != own.id) {
            acks.extend(handle.reset(Some(attention)));
            if drop_sessions {
                let _ = handle.control.send(Control::Drop);
            }
        }
        acks
    }

    /// Aborts the tasks of the sessions of these initiator ports.
    pub(super) fn abort_tasks(&self, ports: &[InitiatorPort]) -> Vec<oneshot::Receiver<()>> {
        let sessions = self.lock();
        sessions
            .list
            .iter()
            .filter(|handle| ports.contains(&handle.port))
            .filter_map(|handle| handle.reset(None))
            .collect()
    }
}

impl<D: BlockDevice> Target<D> {
    /// Fails with a retryable status until the list is loaded, because initiators do not retry an
    /// authentication failure.
    fn attachments(&self) -> Result<Option<Arc<Attachments>>, LoginStatus> {
        let device = &self.unit.device;
        if device.is_ready() { Ok(device.attachments()) } else { Err(LoginStatus::ServiceUnavailable) }
    }

    fn check_attached(&self, chap_user: Option<&str>) -> Result<(), LoginStatus> {
        match self.attachments()? {
            Some(list) if !list.admits(chap_user) => Err(LoginStatus::AuthenticationFailed),
            _ => Ok(()),
        }
    }

    /// Whether the session is of this initiator, and not of another attached host with the same name.
    /// A session of a revoked or renamed user counts, so that its writes drain before the new login.
    fn is_of_initiator(&self, session: &SessionHandle, initiator: &str, chap_user: Option<&str>) -> bool {
        let user = session.chap_user.as_deref();
        let is_other_host =
            || user != chap_user && self.unit.device.attachments().is_some_and(|list| list.admits(user));
        session.info.initiator == initiator && !is_other_host()
    }

    pub(super) async fn close_revoked(&self) {
        let mut closing = Vec::new();
        for handle in &self.lock().list {
            if self.check_attached(handle.chap_user.as_deref()).is_err() {
                _ = handle.control.send(Control::Close("its attachment was revoked"));
                closing.push(handle.ended.clone());
            }
        }
        for mut ended in closing {
            while ended.changed().await.is_ok() {}
        }
    }
}

/// The redirect for a target that another process serves.
struct Redirect {
    /// The portal of that process, if known.
    address: Option<SocketAddr>,
    access: TargetAccess,
}

/// State of the server that all connections share.
pub(super) struct Shared<D> {
    pub(super) config: ServerConfig,
    pub(super) budget: Arc<Budget>,
    /// Unset if the process records no hosts.
    pub(super) hosts: OnceLock<Arc<Hosts>>,
    targets: RwLock<BTreeMap<String, Arc<Target<D>>>>,
    /// Redirects by IQN, used when the IQN is not in `targets`.
    redirects: RwLock<BTreeMap<String, Redirect>>,
    /// Whether the initial targets have all been added.
    started: AtomicBool,
    discovery: RwLock<Option<Arc<ChapAccount>>>,
    next_tsih: AtomicU16,
    next_id: AtomicU64,
}

impl<D> Shared<D> {
    pub(super) fn find(&self, iqn: &str) -> Option<Arc<Target<D>>> {
        self.targets.read().unwrap_or_else(PoisonError::into_inner).get(iqn).cloned()
    }

    fn redirects(&self) -> RwLockWriteGuard<'_, BTreeMap<String, Redirect>> {
        self.redirects.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// The names of the targets of one protocol.
    pub(super) fn names(&self, frontend: Frontend) -> Vec<String> {
        let targets = self.targets.read().unwrap_or_else(PoisonError::into_inner);
        targets.keys().filter(|name| Frontend::of_name(name) == frontend).cloned().collect()
    }

    /// Whether this process serves the target, or might later.
    pub(super) fn may_serve(&self, name: &str) -> bool {
        !self.started.load(Ordering::Acquire) || self.find(name).is_some() || self.redirects().contains_key(name)
    }

    pub(super) fn discovery(&self) -> Option<Arc<ChapAccount>> {
        self.discovery.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The iSCSI target, or the login status for its absence.
    fn locate(&self, iqn: &str, initiator: &str) -> Result<Arc<Target<D>>, LoginStatus> {
        if Frontend::of_name(iqn) != Frontend::Iscsi {
            return Err(LoginStatus::NotFound);
        }
        self.find(iqn).ok_or_else(|| self.absent(iqn, initiator))
    }

    /// The login status for a target that is not served here. Initiators do not retry `NotFound`.
    fn absent(&self, iqn: &str, initiator: &str) -> LoginStatus {
        match self.redirects().get(iqn) {
            Some(redirect) => match (redirect.access.authorize(initiator), redirect.address) {
                (Err(refused), _) => refused,
                (Ok(_), Some(address)) => LoginStatus::Moved(address),
                (Ok(_), None) => LoginStatus::ServiceUnavailable,
            },
            None if !self.started.load(Ordering::Acquire) => LoginStatus::ServiceUnavailable,
            None => LoginStatus::NotFound,
        }
    }

    /// Makes logins to unknown targets fail with `NotFound`.
    pub(super) fn finish_startup(&self) {
        self.started.store(true, Ordering::Release);
    }

    /// Redirects logins to `address`. With `None`, they fail with a retryable status.
    pub(super) fn set_redirect(&self, iqn: &str, address: Option<SocketAddr>, access: TargetAccess) {
        self.redirects().insert(iqn.to_owned(), Redirect { address, access });
    }

    pub(super) fn remove_redirect(&self, iqn: &str) {
        self.redirects().remove(iqn);
    }
}

impl<D: BlockDevice> Shared<D> {
    pub(super) fn new(config: ServerConfig) -> Self {
        let discovery = RwLock::new(config.discovery_chap.clone());
        let budget = Budget::new(config.max_memory);
        let (targets, redirects) = (RwLock::default(), RwLock::default());
        let (next_tsih, next_id) = (AtomicU16::new(1), AtomicU64::new(1));
        let started = AtomicBool::new(!config.starting);
        Self { config, budget, hosts: OnceLock::new(), targets, redirects, started, discovery, next_tsih, next_id }
    }

    pub(super) fn set_discovery(&self, account: Option<Arc<ChapAccount>>) {
        *self.discovery.write().unwrap_or_else(PoisonError::into_inner) = account;
    }

    /// A challenge for a new connection.
    pub(super) fn new_challenge(&self) -> io::Result<Challenge> {
        let mut random = [0; 33];
        getrandom::fill(&mut random)?;
        let [id, bytes @ ..] = random;
        Ok(Challenge { id, bytes })
    }

    /// A target session handle; never 0, which means "new session" on the wire.
    pub(super) fn new_tsih(&self) -> u16 {
        match self.next_tsih.fetch_add(1, Ordering::Relaxed) {
            0 => self.next_tsih.fetch_add(1, Ordering::Relaxed),
            n => n,
        }
    }

    pub(super) fn add(&self, iqn: String, device: Arc<D>, access: TargetAccess) -> Result<(), ServerError> {
        let unit = Arc::new(LogicalUnit::new(iqn.clone(), device));
        let mut targets = self.targets.write().unwrap_or_else(PoisonError::into_inner);
        if targets.contains_key(&iqn) {
            return Err(ServerError::Duplicate(iqn));
        }
        let (access, latency, throttle) = (RwLock::new(access), Latency::default(), Throttle::unlimited());
        targets.insert(
            iqn,
            Arc::new(Target {
                unit,
                latency,
                throttle,
                is_unavailable: AtomicBool::new(false),
                health: HealthCounters::default(),
                access,
                sessions: Mutex::default(),
            }),
        );
        Ok(())
    }

    pub(super) fn remove(&self, iqn: &str) {
        let removed = self.targets.write().unwrap_or_else(PoisonError::into_inner).remove(iqn);
        if let Some(target) = removed {
            target.lock().removed = true;
            target.broadcast(|| Control::Drop);
        }
    }

    pub(super) fn request_logout(&self) {
        for target in self.targets.read().unwrap_or_else(PoisonError::into_inner).values() {
            target.broadcast(|| Control::RequestLogout);
        }
    }

    /// Closes the sessions that this initiator has abandoned. After an outage, libiscsi reconnects
    /// with a new ISID and resends its commands. Delayed commands on the old connection could
    /// otherwise overwrite newer writes.
    async fn close_stale_sessions(
        &self,
        target: &Target<D>,
        login: &LoginOutcome,
        chap_user: Option<&str>,
    ) -> Result<(), LoginStatus> {
        let probe = |handle: &SessionHandle| {
            let (alive, response) = oneshot::channel();
            let sent = handle.control.send(Control::Probe(alive)).is_ok();
            sent.then(|| (response, handle.control.clone(), handle.ended.clone()))
        };
        let others =
            |h: &&SessionHandle| h.info.isid != login.isid && target.is_of_initiator(h, &login.initiator, chap_user);
        let probes: Vec<_> = target.lock().list.iter().filter(others).filter_map(probe).collect();
        let done = probes.into_iter().map(async |(response, control, mut ended)| {
            if matches!(timeout(self.config.idle_threshold(), response).await, Ok(Ok(()))) {
                return true;
            }
            let _ =
                control.send(Control::Close("its initiator has reconnected and does not respond on this connection"));
            timeout(self.config.drain_timeout, async { while ended.changed().await.is_ok() {} }).await.is_ok()
        });
        let all = futures_util::future::join_all(done).await.into_iter().all(|done| done);
        if all { Ok(()) } else { Err(LoginStatus::ServiceUnavailable) }
    }

    /// Waits for the target's device, for at most a third of the login timeout.
    pub(super) async fn wait_ready(&self, iqn: &str) {
        let ready = async {
            while self.find(iqn).is_some_and(|target| !target.unit.device.is_ready()) {
                sleep(READY_POLL_INTERVAL).await;
            }
        };
        _ = timeout(self.config.login_timeout / 3, ready).await;
    }

    /// Locks a target's sessions for a login. A revocation either sees the new session or refuses it here.
    fn admit<'a>(
        &self,
        target: &'a Target<D>,
        initiator: &str,
        chap_user: Option<&str>,
    ) -> Result<MutexGuard<'a, Sessions>, LoginStatus> {
        let sessions = target.lock();
        if sessions.removed {
            return Err(self.absent(&target.unit.target, initiator));
        }
        if sessions.closed {
            return Err(LoginStatus::ServiceUnavailable);
        }
        target.check_attached(chap_user)?;
        Ok(sessions)
    }

    fn enlist(
        &self,
        target: &Arc<Target<D>>,
        mut sessions: MutexGuard<'_, Sessions>,
        info: SessionInfo,
        chap_user: Option<&str>,
    ) -> Result<(Registration<D>, mpsc::UnboundedReceiver<Control>), LoginStatus> {
        if sessions.list.len() >= self.config.max_sessions {
            return Err(LoginStatus::OutOfResources);
        }
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (control, messages) = mpsc::unbounded_channel();
        let (ended_tx, ended) = watch::channel(());
        let port = Arc::new(InitiatorPort::new(&info.initiator, info.isid));
        let chap_user = chap_user.map(str::to_owned);
        sessions.list.push(SessionHandle {
            id,
            port: port.clone(),
            info,
            chap_user,
            control,
            ended,
            responds_to_probes: false,
        });
        Ok((Registration { target: target.clone(), port, id, _ended: ended_tx }, messages))
    }

    /// Registers a session that replaces no other.
    pub(super) fn register(
        &self,
        target: &Arc<Target<D>>,
        info: SessionInfo,
        chap_user: Option<&str>,
    ) -> Result<(Registration<D>, mpsc::UnboundedReceiver<Control>), LoginStatus> {
        let sessions = self.admit(target, &info.initiator, chap_user)?;
        self.enlist(target, sessions, info, chap_user)
    }

    /// Registers an iSCSI session, after closing any older session of the same initiator port. The flag
    /// reports whether a session was replaced.
    pub(super) async fn claim(
        &self,
        iqn: &str,
        login: &LoginOutcome,
        chap_user: Option<&str>,
        peer: SocketAddr,
    ) -> Result<(Registration<D>, mpsc::UnboundedReceiver<Control>, bool), LoginStatus> {
        let target = self.locate(iqn, &login.initiator)?;
        target.check_attached(chap_user)?;
        self.close_stale_sessions(&target, login, chap_user).await?;
        let mut replaced = false;
        loop {
            let mut old = {
                let sessions = self.admit(&target, &login.initiator, chap_user)?;
                let same = |h: &&SessionHandle| {
                    h.info.isid == login.isid && target.is_of_initiator(h, &login.initiator, chap_user)
                };
                match sessions.list.iter().find(same) {
                    None => {
                        if sessions
                            .list
                            .iter()
                            .any(|h| h.info.isid == login.isid && h.info.initiator == login.initiator)
                        {
                            tracing::warn!(
                                initiator = %login.initiator,
                                "two hosts have this InitiatorName; SCSI reservations cannot tell them apart"
                            );
                        }
                        let info = SessionInfo {
                            initiator: login.initiator.clone(),
                            isid: login.isid,
                            tsih: login.tsih,
                            connected_from: peer,
                            digests: login.params.digests,
                        };
                        let (registration, messages) = self.enlist(&target, sessions, info, chap_user)?;
                        return Ok((registration, messages, replaced));
                    }
                    Some(handle) => {
                        let _ = handle.control.send(Control::Close("replaced by a new login"));
                        handle.ended.clone()
                    }
                }
            };
            replaced = true;
            // The sender is dropped when the old session leaves the list.
            let drained = async { while old.changed().await.is_ok() {} };
            if timeout(self.config.drain_timeout, drained).await.is_err() {
                // The old session's commands are stuck in the device and could overwrite the new
                // session's writes. The initiator must retry the login.
                return Err(LoginStatus::ServiceUnavailable);
            }
        }
    }
}

impl<D: BlockDevice> Directory for Shared<D> {
    fn access(&self, initiator: &str, target: Option<&str>) -> Result<Access, LoginStatus> {
        match target {
            None => Ok(access::for_account(self.discovery().as_ref())),
            Some(iqn) => {
                let target = self.locate(iqn, initiator)?;
                let configured = target.authorize(initiator)?;
                Ok(target.attachments()?.map_or(configured, |list| access::for_attachments(&list)))
            }
        }
    }
}

/// The target list for one connection. It omits the targets that the initiator may not access.
pub(super) struct Portal<'a, D> {
    pub(super) shared: &'a Shared<D>,
    pub(super) initiator: &'a str,
    pub(super) local: SocketAddr,
}

impl<D> Portal<'_, D> {
    /// The portals that the initiator can reach. The connection's own address comes last, because
    /// libiscsi's tools use the last address.
    fn addresses(&self) -> Vec<String> {
        let config = &self.shared.config;
        let own = unmapped(config.advertised.unwrap_or(self.local));
        // A Service's address replaces all portals. A wildcard portal is represented by the
        // connection's address. Loopback portals are unreachable from other hosts.
        let usable = |portal: &&SocketAddr| {
            !portal.ip().is_unspecified() && (!portal.ip().is_loopback() || own.ip().is_loopback())
        };
        let others = config.portals.iter().filter(|_| config.advertised.is_none()).filter(usable);
        let all = others.copied().filter(|portal| *portal != own).chain([own]);
        all.map(|address| format!("{address},{PORTAL_GROUP}")).collect()
    }
}

/// Converts an IPv4-mapped address, so that an IPv4 initiator on a dual-stack socket gets an IPv4
/// address.
fn unmapped(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

impl<D: BlockDevice> TargetList for Portal<'_, D> {
    fn send_targets(&self, name: Option<&str>) -> Vec<(String, String)> {
        let addresses = self.addresses();
        let targets = self.shared.targets.read().unwrap_or_else(PoisonError::into_inner);
        let named = |iqn: &str| Frontend::of_name(iqn) == Frontend::Iscsi && name.is_none_or(|name| name == iqn);
        let open = targets.iter().filter(|(iqn, target)| named(iqn) && target.authorize(self.initiator).is_ok());
        let redirects = self.shared.redirects();
        let others = redirects.iter().filter(|(iqn, _)| named(iqn) && !targets.contains_key(*iqn));
        let others = others.filter(|(_, target)| target.access.authorize(self.initiator).is_ok());
        let names = open.map(|(iqn, _)| iqn).chain(others.map(|(iqn, _)| iqn));
        names.flat_map(|iqn| addresses.iter().map(|address| (iqn.clone(), address.clone()))).collect()
    }
}
