//! The NVMe subsystems of a process: those that it serves, and those that it stands by for.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ballast_api::Frontend;
use ballast_client::BlockDevice;
use tokio::sync::watch;

use super::controllers::Controllers;
use super::subsystem::{Grant, Subsystem};
use crate::nvme::command::{Completion, Status};
use crate::nvme::connect::{Names, Parameter};
use crate::server::registry::Shared;

pub(in crate::server) struct Fabric<D> {
    pub(super) shared: Arc<Shared<D>>,
    pub(in crate::server) controllers: Controllers<D>,
    /// By NQN. An entry applies until the target of that name is ready.
    standbys: Mutex<BTreeMap<String, Subsystem>>,
    /// The listening addresses of this process and of its standby.
    portals: Mutex<BTreeSet<SocketAddr>>,
    changes: watch::Sender<()>,
    is_leaving: AtomicBool,
}

impl<D: BlockDevice> Fabric<D> {
    pub(in crate::server) fn new(shared: Arc<Shared<D>>) -> Self {
        Self {
            shared,
            controllers: Controllers::new(),
            standbys: Mutex::default(),
            portals: Mutex::default(),
            changes: watch::Sender::new(()),
            is_leaving: AtomicBool::new(false),
        }
    }

    fn standbys(&self) -> MutexGuard<'_, BTreeMap<String, Subsystem>> {
        self.standbys.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::server) fn set_standby(&self, nqn: &str, subsystem: Option<Subsystem>) {
        let previous = match subsystem.clone() {
            Some(subsystem) => self.standbys().insert(nqn.to_owned(), subsystem),
            None => self.standbys().remove(nqn),
        };
        if previous != subsystem {
            self.notify();
        }
    }

    /// Makes every controller look at its subsystem again.
    pub(in crate::server) fn notify(&self) {
        self.changes.send_replace(());
    }

    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(in crate::server) fn refuse_new_controllers(&self) {
        self.is_leaving.store(true, Ordering::SeqCst);
    }

    pub(super) fn accepts_controller(&self, nqn: &str) -> bool {
        !self.is_leaving.load(Ordering::SeqCst)
            && self.controllers.enabled(nqn).len() < self.shared.config.max_sessions
            && self.shared.find(nqn).is_none_or(|target| !target.is_closed())
    }

    pub(super) fn served(&self, nqn: &str) -> Option<Subsystem> {
        Subsystem::of(&*self.shared.find(nqn)?)
    }

    pub(super) fn subsystem(&self, nqn: &str) -> Option<Subsystem> {
        self.served(nqn).or_else(|| self.standbys().get(nqn).cloned())
    }

    /// The terms for a new queue, or the response to its Connect.
    pub(super) fn grant(&self, names: &Names) -> Result<Grant, Completion> {
        let nqn = &names.subsystem;
        if names.is_discovery() {
            return Grant::for_account(self.shared.discovery().as_deref()).ok_or(Status::INVALID_HOST.into());
        }
        if Frontend::of_name(nqn) != Frontend::Nvme || !self.shared.may_serve(nqn) {
            return Err(Parameter::Subsystem.invalid());
        }
        match self.served(nqn) {
            Some(subsystem) => subsystem.grant(names).ok_or(Status::INVALID_HOST.into()),
            // A standby's attachments may be out of date, so it does not call the host invalid.
            None => {
                self.standbys().get(nqn).and_then(|standby| standby.grant(names)).ok_or(Status::CONTROLLER_BUSY.into())
            }
        }
    }

    fn portals(&self) -> MutexGuard<'_, BTreeSet<SocketAddr>> {
        self.portals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::server) fn add_portals(&self, portals: &[SocketAddr]) {
        self.portals().extend(portals);
    }

    /// The portals for a host that has reached `local`, which comes first.
    pub(super) fn portals_from(&self, local: SocketAddr) -> Vec<SocketAddr> {
        let advertised = self.shared.config.advertised;
        let own = SocketAddr::new(advertised.unwrap_or(local).ip().to_canonical(), local.port());
        // A Service's address replaces all portals, and other machines cannot reach a loopback portal.
        let reachable = |portal: &SocketAddr| match portal.ip() {
            _ if advertised.is_some() => None,
            ip if ip.is_unspecified() => {
                (ip.is_ipv6() || own.is_ipv4()).then(|| SocketAddr::new(own.ip(), portal.port()))
            }
            ip => (!ip.is_loopback() || own.ip().is_loopback()).then_some(*portal),
        };
        let others: BTreeSet<_> = self.portals().iter().filter_map(reachable).filter(|portal| *portal != own).collect();
        std::iter::once(own).chain(others).collect()
    }

    /// The subsystems that a host may connect to.
    pub(super) fn discover(&self, host: &Names) -> Vec<String> {
        let mut names: BTreeSet<String> = self.standbys().keys().cloned().collect();
        names.extend(self.shared.names(Frontend::Nvme));
        names.into_iter().filter(|nqn| self.subsystem(nqn).is_some_and(|found| found.grant(host).is_some())).collect()
    }
}
