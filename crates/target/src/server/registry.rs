//! Targets and their sessions.
//!
//! A session is in its target's list from its login until its last device call has returned. A new login of the
//! same initiator port (name + ISID) waits for that (session reinstatement, RFC 7143 section 6.3.5).

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockWriteGuard};

use ballast_client::{Attachments, BlockDevice};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Duration, sleep, timeout};

use super::access::{self, TargetAccess};
use super::budget::Budget;
use super::throttle::Throttle;
use super::{ServerConfig, ServerError};
use crate::iscsi::digest::Digests;
use crate::iscsi::login::{Access, Challenge, ChapAccount, Directory, LoginOutcome, LoginStatus, PORTAL_GROUP};
use crate::iscsi::session::TargetList;
use crate::latency::Latency;
use crate::scsi::{Attention, InitiatorPort, LogicalUnit};

/// How often a login looks whether its device is ready. After a third of its time the initiator is asked to try again.
const LOOK: Duration = Duration::from_millis(20);

/// What a session is told from outside.
#[derive(Debug)]
pub(super) enum Control {
    /// End now; the reason is for the log.
    Close(&'static str),
    /// Ask the initiator to log out, then end.
    RequestLogout,
    /// Tell the initiator that the session is dropped, then end.
    Drop,
    /// Another session ends all tasks, by a reset or by preempting this initiator; answer when no task is left.
    Reset(Option<Attention>, oneshot::Sender<()>),
    /// Answer when the initiator has shown that it still uses the session.
    Ask(oneshot::Sender<()>),
}

/// A session as the operator sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionInfo {
    /// InitiatorName.
    pub initiator: String,
    /// Initiator session id.
    pub isid: [u8; 6],
    /// Target session handle.
    pub tsih: u16,
    /// The initiator's address.
    pub connected_from: SocketAddr,
    /// Digests in use.
    pub digests: Digests,
}

struct Handle {
    id: u64,
    port: Arc<InitiatorPort>,
    info: SessionInfo,
    chap_user: Option<String>,
    control: mpsc::UnboundedSender<Control>,
    ended: watch::Receiver<()>,
}

impl Handle {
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
    access: RwLock<TargetAccess>,
    sessions: Mutex<Sessions>,
}

#[derive(Default)]
struct Sessions {
    list: Vec<Handle>,
    /// The target has gone: who waited for a place here gets none.
    removed: bool,
    /// No new ones for now.
    closed: bool,
}

/// A session's place in the list; dropping it ends the session for everybody else.
pub(super) struct Registration<D> {
    pub(super) target: Arc<Target<D>>,
    pub(super) port: Arc<InitiatorPort>,
    id: u64,
    _ended: watch::Sender<()>,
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

    fn ask(&self, initiator: &str) -> Result<Access, LoginStatus> {
        self.access.read().unwrap_or_else(PoisonError::into_inner).ask(initiator)
    }

    pub(super) fn infos(&self) -> Vec<SessionInfo> {
        self.lock().list.iter().map(|h| h.info.clone()).collect()
    }

    fn tell_all(&self, mut message: impl FnMut() -> Control) {
        for handle in &self.lock().list {
            let _ = handle.control.send(message());
        }
    }

    /// Resets all sessions but `own`; the receivers answer when their tasks are gone.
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

    /// Ends the tasks of some initiators' sessions.
    pub(super) fn abort_tasks(&self, of: &[InitiatorPort]) -> Vec<oneshot::Receiver<()>> {
        let sessions = self.lock();
        sessions
            .list
            .iter()
            .filter(|handle| of.contains(&handle.port))
            .filter_map(|handle| handle.reset(None))
            .collect()
    }
}

impl<D: BlockDevice> Target<D> {
    /// While the list is unknown, initiators are told to retry; an authentication failure is final.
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

/// A target that another process serves.
struct Elsewhere {
    /// Where, if that is known.
    address: Option<SocketAddr>,
    access: TargetAccess,
}

/// State of the server that all connections share.
pub(super) struct Shared<D> {
    pub(super) config: ServerConfig,
    pub(super) budget: Arc<Budget>,
    targets: RwLock<BTreeMap<String, Arc<Target<D>>>>,
    /// Targets that another process serves.
    elsewhere: RwLock<BTreeMap<String, Elsewhere>>,
    /// All targets are known; before, one that is not there may come yet.
    settled: AtomicBool,
    discovery: RwLock<Option<Arc<ChapAccount>>>,
    next_tsih: AtomicU16,
    next_id: AtomicU64,
}

impl<D> Shared<D> {
    pub(super) fn find(&self, iqn: &str) -> Option<Arc<Target<D>>> {
        self.targets.read().unwrap_or_else(PoisonError::into_inner).get(iqn).cloned()
    }

    fn elsewhere(&self) -> RwLockWriteGuard<'_, BTreeMap<String, Elsewhere>> {
        self.elsewhere.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// The target, or what an initiator is told instead.
    fn locate(&self, iqn: &str, initiator: &str) -> Result<Arc<Target<D>>, LoginStatus> {
        self.find(iqn).ok_or_else(|| self.absent(iqn, initiator))
    }

    /// Why a target is not here. "Not found" makes initiators give up.
    fn absent(&self, iqn: &str, initiator: &str) -> LoginStatus {
        match self.elsewhere().get(iqn) {
            Some(elsewhere) => match (elsewhere.access.ask(initiator), elsewhere.address) {
                (Err(refused), _) => refused,
                (Ok(_), Some(address)) => LoginStatus::Moved(address),
                (Ok(_), None) => LoginStatus::ServiceUnavailable,
            },
            None if !self.settled.load(Ordering::Acquire) => LoginStatus::ServiceUnavailable,
            None => LoginStatus::NotFound,
        }
    }

    /// From now on a target that is not there does not exist.
    pub(super) fn settle(&self) {
        self.settled.store(true, Ordering::Release);
    }

    /// Initiators that ask for the target are sent there, or asked to try again while nobody knows where it is.
    pub(super) fn send_elsewhere(&self, iqn: &str, address: Option<SocketAddr>, access: TargetAccess) {
        self.elsewhere().insert(iqn.to_owned(), Elsewhere { address, access });
    }

    /// Nobody is sent anywhere any more.
    pub(super) fn forget_elsewhere(&self, iqn: &str) {
        self.elsewhere().remove(iqn);
    }
}

impl<D: BlockDevice> Shared<D> {
    pub(super) fn new(config: ServerConfig) -> Self {
        let discovery = RwLock::new(config.discovery_chap.clone());
        let budget = Budget::new(config.max_memory);
        let (targets, elsewhere) = (RwLock::default(), RwLock::default());
        let (next_tsih, next_id) = (AtomicU16::new(1), AtomicU64::new(1));
        let settled = AtomicBool::new(!config.starting);
        Self { config, budget, targets, elsewhere, settled, discovery, next_tsih, next_id }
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
        targets.insert(iqn, Arc::new(Target { unit, latency, throttle, access, sessions: Mutex::default() }));
        Ok(())
    }

    pub(super) fn remove(&self, iqn: &str) {
        let gone = self.targets.write().unwrap_or_else(PoisonError::into_inner).remove(iqn);
        if let Some(target) = gone {
            target.lock().removed = true;
            target.tell_all(|| Control::Drop);
        }
    }

    pub(super) fn request_logout(&self) {
        for target in self.targets.read().unwrap_or_else(PoisonError::into_inner).values() {
            target.tell_all(|| Control::RequestLogout);
        }
    }

    /// Ends sessions that this initiator does not use any more. libiscsi comes back from an outage under a new ISID, and says everything
    /// again; what its old connection still has on its way would land after newer writes.
    async fn end_forgotten(&self, target: &Target<D>, login: &LoginOutcome) -> Result<(), LoginStatus> {
        let ask = |handle: &Handle| {
            let (alive, answer) = oneshot::channel();
            let asked = handle.control.send(Control::Ask(alive)).is_ok();
            asked.then(|| (answer, handle.control.clone(), handle.ended.clone()))
        };
        let others = |h: &&Handle| h.info.initiator == login.initiator && h.info.isid != login.isid;
        let asked: Vec<_> = target.lock().list.iter().filter(others).filter_map(ask).collect();
        let done = asked.into_iter().map(async |(answer, control, mut ended)| {
            if matches!(timeout(self.config.quiet(), answer).await, Ok(Ok(()))) {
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
                sleep(LOOK).await;
            }
        };
        _ = timeout(self.config.login_timeout / 3, ready).await;
    }

    /// Enters a session, after an older one of the same initiator port has ended. True: it replaced one.
    pub(super) async fn claim(
        &self,
        iqn: &str,
        login: &LoginOutcome,
        chap_user: Option<&str>,
        peer: SocketAddr,
    ) -> Result<(Registration<D>, mpsc::UnboundedReceiver<Control>, bool), LoginStatus> {
        let target = self.locate(iqn, &login.initiator)?;
        target.check_attached(chap_user)?;
        self.end_forgotten(&target, login).await?;
        let mut replaced = false;
        loop {
            let mut old = {
                let mut sessions = target.lock();
                if sessions.removed {
                    return Err(self.absent(iqn, &login.initiator));
                }
                if sessions.closed {
                    return Err(LoginStatus::ServiceUnavailable);
                }
                // Checked again under the lock: a revocation either sees this session or refuses it.
                target.check_attached(chap_user)?;
                let same = |h: &&Handle| h.info.isid == login.isid && h.info.initiator == login.initiator;
                match sessions.list.iter().find(same) {
                    None if sessions.list.len() >= self.config.max_sessions => {
                        return Err(LoginStatus::OutOfResources);
                    }
                    None => {
                        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
                        let (control, messages) = mpsc::unbounded_channel();
                        let (ended_tx, ended) = watch::channel(());
                        let info = SessionInfo {
                            initiator: login.initiator.clone(),
                            isid: login.isid,
                            tsih: login.tsih,
                            connected_from: peer,
                            digests: login.params.digests,
                        };
                        let port = Arc::new(InitiatorPort::new(&login.initiator, login.isid));
                        let chap_user = chap_user.map(str::to_owned);
                        sessions.list.push(Handle { id, port: port.clone(), info, chap_user, control, ended });
                        drop(sessions);
                        return Ok((Registration { target, port, id, _ended: ended_tx }, messages, replaced));
                    }
                    Some(handle) => {
                        let _ = handle.control.send(Control::Close("replaced by a new login"));
                        handle.ended.clone()
                    }
                }
            };
            replaced = true;
            // The sender is dropped when the old session is out of the list.
            let gone = async { while old.changed().await.is_ok() {} };
            if timeout(self.config.drain_timeout, gone).await.is_err() {
                // Its commands hang on the device. Starting over beside them could let an old write land after a
                // new one, so the initiator has to try again.
                return Err(LoginStatus::ServiceUnavailable);
            }
        }
    }
}

impl<D: BlockDevice> Directory for Shared<D> {
    fn access(&self, initiator: &str, target: Option<&str>) -> Result<Access, LoginStatus> {
        match target {
            None => Ok(access::of(self.discovery.read().unwrap_or_else(PoisonError::into_inner).as_ref())),
            Some(iqn) => {
                let target = self.locate(iqn, initiator)?;
                let configured = target.ask(initiator)?;
                Ok(target.attachments()?.map_or(configured, |list| access::for_attachments(&list)))
            }
        }
    }
}

/// The target list as seen through one connection: what the initiator may not use, it is not told of.
pub(super) struct Portal<'a, D> {
    pub(super) shared: &'a Shared<D>,
    pub(super) initiator: &'a str,
    pub(super) local: SocketAddr,
}

impl<D> Portal<'_, D> {
    /// Where the targets can be reached from here. The address that the initiator came by is the last: libiscsi's programs take
    /// that one.
    fn addresses(&self) -> Vec<String> {
        let config = &self.shared.config;
        let own = unmapped(config.advertised.unwrap_or(self.local));
        // A Service stands for all portals. One that listens on every address is known by the one that was used, and nobody
        // elsewhere reaches a loopback address.
        let usable = |portal: &&SocketAddr| {
            !portal.ip().is_unspecified() && (!portal.ip().is_loopback() || own.ip().is_loopback())
        };
        let others = config.portals.iter().filter(|_| config.advertised.is_none()).filter(usable);
        let all = others.copied().filter(|portal| *portal != own).chain([own]);
        all.map(|address| format!("{address},{PORTAL_GROUP}")).collect()
    }
}

/// An IPv4 initiator on a dual-stack socket is told an IPv4 address.
fn unmapped(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

impl<D: BlockDevice> TargetList for Portal<'_, D> {
    fn send_targets(&self, name: Option<&str>) -> Vec<(String, String)> {
        let addresses = self.addresses();
        let targets = self.shared.targets.read().unwrap_or_else(PoisonError::into_inner);
        let named = |iqn: &str| name.is_none_or(|name| name == iqn);
        let open = targets.iter().filter(|(iqn, target)| named(iqn) && target.ask(self.initiator).is_ok());
        let elsewhere = self.shared.elsewhere();
        let others = elsewhere.iter().filter(|(iqn, _)| named(iqn) && !targets.contains_key(*iqn));
        let others = others.filter(|(_, target)| target.access.ask(self.initiator).is_ok());
        let names = open.map(|(iqn, _)| iqn).chain(others.map(|(iqn, _)| iqn));
        names.flat_map(|iqn| addresses.iter().map(|address| (iqn.clone(), address.clone()))).collect()
    }
}
