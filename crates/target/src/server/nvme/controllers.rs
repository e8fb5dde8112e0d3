//! The controllers of a process, and which of a host's controllers may write.
//!
//! A host that gives up on a path retries its writes on another at once, and the first attempts may still arrive
//! later. So only one controller of each host, its *primary*, writes to a subsystem. ANA reports the others as
//! non-optimized, which a host uses only after it has lost the primary. The first write through one of them
//! therefore stops the host's other controllers, and waits for their device calls. That write may itself be a late
//! one, so it also waits for a round trip on its own admin queue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::{Notify, OnceCell, SetOnce, watch};

use super::subsystem::Grant;
use crate::hosts::rules::FIRST_NAMESPACE;
use crate::nvme::admin::Phase;
use crate::nvme::connect::Names;
use crate::nvme::identify::AnaState;
use crate::nvme::limits::MAX_CONTROLLER_ID;
use crate::server::registry::{Registration, Target};

/// How long a superseded controller keeps its admin queue.
const LINGER: Duration = Duration::from_secs(5);

/// An I/O queue's claim to its id.
pub(super) struct QueueSlot {
    queues: watch::Sender<u32>,
    bit: u32,
}

impl Drop for QueueSlot {
    fn drop(&mut self) {
        self.queues.send_modify(|open| *open &= !self.bit);
    }
}

/// The state that a controller's queues share. Each holds it until its last device call has returned.
pub(super) struct Controller<D> {
    pub(super) id: u16,
    pub(super) names: Names,
    pub(super) grant: Grant,
    /// Wakes the admin queue when the ANA state changes.
    pub(super) changed: Notify,
    /// Empty while the target is a standby.
    registration: SetOnce<Registration<D>>,
    phase: watch::Sender<Phase>,
    reason: OnceLock<&'static str>,
    superseded: Notify,
    /// The id under which the host sees the volume. It is set before the response to the first command.
    namespace: OnceLock<u32>,
    /// A bit for each I/O queue, from its login until its last device call has returned.
    queues: watch::Sender<u32>,
    has_had_queues: AtomicBool,
    is_shut_down: AtomicBool,
    admin_commands: watch::Sender<u64>,
    is_listening: AtomicBool,
    is_primary: AtomicBool,
    /// Set once this is the primary, and its predecessors have ended.
    may_write: OnceCell<()>,
}

impl<D> Controller<D> {
    pub(super) fn target(&self) -> Option<&Target<D>> {
        self.registration.get().map(|registration| &*registration.target)
    }

    pub(super) async fn activated(&self) {
        self.registration.wait().await;
    }

    pub(super) fn ana(&self) -> AnaState {
        match self.target() {
            None => AnaState::Inaccessible,
            Some(_) if self.is_primary() => AnaState::Optimized,
            Some(_) => AnaState::NonOptimized,
        }
    }

    fn is_primary(&self) -> bool {
        self.is_primary.load(Ordering::SeqCst)
    }

    pub(super) fn may_write(&self) -> bool {
        self.may_write.initialized()
    }

    pub(super) fn is_enabled(&self) -> bool {
        *self.phase.borrow() == Phase::Enabled
    }

    fn has_queues(&self) -> bool {
        self.has_had_queues.load(Ordering::SeqCst)
    }

    /// Waits until no other connection has this queue id, because that could still carry writes.
    pub(super) async fn add_queue(&self, id: u16) -> QueueSlot {
        let (bit, mut queues) = (1 << id, self.queues.subscribe());
        self.has_had_queues.store(true, Ordering::SeqCst);
        while !self.queues.send_if_modified(|open| std::mem::replace(open, *open | bit) & bit == 0) {
            _ = queues.wait_for(|open| open & bit == 0).await;
        }
        QueueSlot { queues: self.queues.clone(), bit }
    }

    pub(super) fn namespace(&self) -> u32 {
        self.namespace.get().copied().unwrap_or(FIRST_NAMESPACE)
    }

    pub(super) fn set_namespace(&self, id: u32) {
        assert!(self.namespace.set(id).is_ok(), "a controller's namespace id never changes");
    }

    pub(super) fn is_shut_down(&self) -> bool {
        self.is_shut_down.load(Ordering::SeqCst)
    }

    pub(super) fn set_shut_down(&self, is_shut_down: bool) {
        self.is_shut_down.store(is_shut_down, Ordering::SeqCst);
    }

    pub(super) fn count_admin_command(&self) {
        self.admin_commands.send_modify(|count| *count += 1);
    }

    pub(super) fn set_listening(&self, is_listening: bool) {
        self.is_listening.store(is_listening, Ordering::SeqCst);
    }

    pub(super) fn advance(&self, to: Phase) {
        self.phase.send_if_modified(|phase| std::mem::replace(phase, to.max(*phase)) < to);
    }

    pub(super) async fn reaches(&self, wanted: Phase) {
        _ = self.phase.subscribe().wait_for(|phase| *phase >= wanted).await;
    }

    /// Closes all of the controller's connections. The reason is logged.
    pub(super) fn close(&self, reason: &'static str) {
        _ = self.reason.set(reason);
        self.advance(Phase::Closed);
    }

    /// Closes the I/O queues now, and the admin queue a little later. The host may be about to reset or shut down this
    /// controller, and Linux then waits a minute for a response instead of noticing a closed connection.
    fn supersede(&self) {
        _ = self.reason.set("its host writes through another controller");
        self.advance(Phase::Stopped);
        self.superseded.notify_one();
    }

    /// Returns when the admin queue must close.
    pub(super) async fn closed(&self) {
        let lingered = async {
            self.superseded.notified().await;
            tokio::time::sleep(LINGER).await;
        };
        tokio::select! {
            () = self.reaches(Phase::Closed) => {}
            () = lingered => {}
        }
    }

    pub(super) fn reason(&self) -> &'static str {
        self.reason.get().unwrap_or(&"the controller has ended")
    }
}

type Table<D> = BTreeMap<u16, Weak<Controller<D>>>;

pub(in crate::server) struct Controllers<D>(Mutex<Table<D>>);

/// The other controllers that connect the same host to the same serving subsystem, closed ones included.
fn siblings<D>(table: &Table<D>, own: &Controller<D>) -> Vec<Arc<Controller<D>>> {
    let all = table.values().filter_map(Weak::upgrade);
    all.filter(|other| other.id != own.id && other.names == own.names && other.target().is_some()).collect()
}

impl<D> Controllers<D> {
    pub(super) fn new() -> Self {
        Self(Mutex::default())
    }

    fn lock(&self) -> MutexGuard<'_, Table<D>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A host refuses a second controller with the same id, so a standby's ids are even and the others odd.
    /// They start at `random`, which keeps them apart across changes of role too.
    pub(super) fn create(
        &self,
        names: Names,
        grant: Grant,
        is_standby: bool,
        random: u32,
    ) -> Option<Arc<Controller<D>>> {
        let mut table = self.lock();
        table.retain(|_, controller| controller.strong_count() > 0);
        let start = (random % u32::from(MAX_CONTROLLER_ID)) as u16 + 1;
        let mut ids = (start..=MAX_CONTROLLER_ID).chain(1..start);
        let id = ids.find(|id| id.is_multiple_of(2) == is_standby && !table.contains_key(id))?;
        let controller = Arc::new(Controller {
            id,
            names,
            grant,
            changed: Notify::new(),
            registration: SetOnce::new(),
            phase: watch::Sender::new(Phase::New),
            reason: OnceLock::new(),
            superseded: Notify::new(),
            namespace: OnceLock::new(),
            queues: watch::Sender::new(0),
            has_had_queues: AtomicBool::new(false),
            is_shut_down: AtomicBool::new(false),
            admin_commands: watch::Sender::new(0),
            is_listening: AtomicBool::new(false),
            is_primary: AtomicBool::new(false),
            may_write: OnceCell::new(),
        });
        table.insert(id, Arc::downgrade(&controller));
        Some(controller)
    }

    pub(super) fn find(&self, id: u16) -> Option<Arc<Controller<D>>> {
        self.lock().get(&id)?.upgrade()
    }

    /// Gives a controller access to its target. It becomes the primary if it is the host's only one.
    pub(super) fn activate(&self, controller: &Controller<D>, registration: Registration<D>) {
        let table = self.lock();
        if siblings(&table, controller).is_empty() {
            controller.is_primary.store(true, Ordering::SeqCst);
            _ = controller.may_write.set(());
        }
        assert!(controller.registration.set(registration).is_ok(), "a controller is activated once");
    }

    /// Makes a controller the primary. Returns when it may write, which is never if it has been closed.
    pub(super) async fn promote(&self, controller: &Controller<D>) {
        let promote = async || {
            let before = *controller.admin_commands.borrow();
            let Some(stopped) = self.stop_siblings(controller) else { return std::future::pending().await };
            for mut queues in stopped {
                // A queue that joins later finds its controller stopped, and starts no command.
                _ = queues.wait_for(|open| *open == 0).await;
            }
            // One command may have been delayed with the write. The ANA change prompts two more at once.
            _ = controller.admin_commands.subscribe().wait_for(|count| *count >= before + 2).await;
        };
        controller.may_write.get_or_init(promote).await;
    }

    fn stop_siblings(&self, controller: &Controller<D>) -> Option<Vec<watch::Receiver<u32>>> {
        let table = self.lock();
        if !controller.is_enabled() {
            return None;
        }
        let mut others = siblings(&table, controller);
        // One that is still connecting has carried no write.
        others.retain(|other| other.has_queues() || other.is_primary());
        others.iter().for_each(|other| other.supersede());
        controller.is_primary.store(true, Ordering::SeqCst);
        controller.changed.notify_one();
        Some(others.iter().map(|other| other.queues.subscribe()).collect())
    }

    pub(super) fn enabled(&self, nqn: &str) -> Vec<Arc<Controller<D>>> {
        let table = self.lock();
        let all = table.values().filter_map(Weak::upgrade);
        all.filter(|controller| controller.names.subsystem == nqn && controller.is_enabled()).collect()
    }

    /// The hosts that would send I/O here as soon as the ANA state allows it.
    pub(in crate::server) fn ready_hosts(&self, nqn: &str) -> BTreeSet<String> {
        let mut ready = self.enabled(nqn);
        ready.retain(|controller| controller.has_queues() && controller.is_listening.load(Ordering::SeqCst));
        ready.iter().map(|controller| controller.names.host.clone()).collect()
    }

    /// Leaves each host one controller, so that its others reconnect elsewhere. Returns the hosts.
    pub(in crate::server) fn close_spares(&self, nqn: &str) -> BTreeSet<String> {
        let mut controllers = self.enabled(nqn);
        controllers.sort_by_key(|controller| (!controller.is_primary(), !controller.has_queues()));
        let mut hosts = BTreeSet::new();
        for controller in controllers {
            if !hosts.insert(controller.names.host.clone()) {
                controller.close("the volume is being handed over");
            }
        }
        hosts
    }
}
