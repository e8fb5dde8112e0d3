//! Records each login as an attachment, and applies the [rules for outdated ones](crate::hosts).

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ballast_api::VolumeId;
use tokio::sync::{oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::hosts::HostRecords;
use crate::hosts::rules::{self, Attachment, Record, Route, Terms};
use crate::scsi::{Command, io_bytes};

/// How often a session whose I/O is barred looks whether its host has been readmitted.
const READMISSION_INTERVAL: Duration = Duration::from_secs(1);
/// How long a login waits for the ended sessions of its host. Their writes may be waiting for a quorum.
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(5);

/// The attachments of all volumes of a process.
pub(super) struct Hosts {
    root: PathBuf,
    /// The records of this process's open sessions and controllers.
    connected: Mutex<BTreeSet<u64>>,
    departures: Mutex<Vec<Departure>>,
}

/// An iSCSI session whose connection has ended. Until its [`Visit`] is dropped, its record may be out of date.
#[derive(Clone)]
struct Departure {
    attachment: Attachment,
    visit: watch::Receiver<()>,
}

/// Why a login was not recorded, and must fail.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "the volume was reverted or replaced while this host was absent; unmount it, remove its multipath map and log out, \
         then log in afresh or run `ballast volume readmit`"
    )]
    Outdated,
    #[error("the records of the volume's hosts cannot be read: {0}")]
    Unreadable(#[from] io::Error),
}

/// A recorded login. Unless it ends with [`Self::log_out`], its host counts as absent afterwards.
pub(super) struct Visit {
    hosts: Arc<Hosts>,
    records: HostRecords,
    id: u64,
    attachment: Attachment,
    is_doubted: bool,
    /// The record of an absent client that this session may continue. Until its [`Arrival`] is known, it has none of its
    /// own, so that no number of idle reconnects leaves a record that an outdated client could pass as.
    borrowed: Option<u64>,
    /// It sends nothing, and closes when the visit is dropped.
    alive: watch::Sender<()>,
}

/// What the first commands of an iSCSI session show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    /// It read the capacity first, as every new attachment must.
    New,
    /// It began with I/O, so it knows the disk from an earlier session.
    Reconnect,
    /// It ended without asking what the disk is. That is how an idle client logs out after a reconnect.
    Idle,
}

/// Finds out a session's [`Arrival`], and bars the reconnect of an outdated attachment from the volume's blocks.
#[derive(Default)]
pub(super) struct ArrivalCheck {
    /// `None` once the arrival is known.
    report: Option<oneshot::Sender<Arrival>>,
    is_doubted: bool,
    has_inquired: bool,
    has_tested: bool,
    /// A client that names the wrong LUN has never used the disk.
    pub(super) has_missed_unit: bool,
    /// Receives a message when the doubt has ended.
    readmitted: Option<oneshot::Receiver<()>>,
    departure: Option<(Arc<Hosts>, Departure)>,
}

impl Drop for ArrivalCheck {
    fn drop(&mut self) {
        if let Some(report) = self.report.take_if(|_| !self.has_inquired && !self.has_missed_unit && !self.is_doubted) {
            _ = report.send(Arrival::Idle);
        }
        if let Some((hosts, departure)) = self.departure.take() {
            hosts.departures().push(departure);
        }
    }
}

impl ArrivalCheck {
    #[inline]
    pub(super) fn allows(&mut self, command: &Command) -> bool {
        if self.report.is_none() && !self.is_doubted {
            return true;
        }
        self.has_inquired |= matches!(command, Command::Inquiry { .. } | Command::ReportLuns { .. });
        self.has_tested |= matches!(command, Command::TestUnitReady);
        if self.readmitted.as_mut().is_some_and(|readmitted| readmitted.try_recv().is_ok()) {
            self.is_doubted = false;
        }
        let is_io = io_bytes(command, &[]).is_some();
        // An old client reads the capacity too when it is told of an expansion, but it does not probe the disk first.
        let is_new = matches!(command, Command::ReadCapacity10 | Command::ReadCapacity16 { .. })
            && (self.has_inquired || self.has_tested);
        if let Some(report) = self.report.take_if(|_| is_io || is_new) {
            _ = report.send(if is_new { Arrival::New } else { Arrival::Reconnect });
            self.is_doubted &= !is_new;
        }
        !(is_io && self.is_doubted)
    }
}

impl Hosts {
    pub(super) fn new(root: PathBuf) -> Arc<Self> {
        Arc::new(Self { root, connected: Mutex::default(), departures: Mutex::default() })
    }

    fn connected(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.connected.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The departures that are still being recorded.
    fn departures(&self) -> MutexGuard<'_, Vec<Departure>> {
        let mut departures = self.departures.lock().unwrap_or_else(PoisonError::into_inner);
        departures.retain(|departure| departure.visit.has_changed().is_ok());
        departures
    }

    /// A client can reconnect faster than the disk records its last session, and would then be taken for another client.
    async fn wait_for_departures(&self, login: &Attachment) {
        let departures = self.departures().clone();
        for Departure { attachment, mut visit } in departures {
            if attachment.volume == login.volume && attachment.is_of(&login.host) {
                _ = visit.changed().await;
            }
        }
    }

    /// Records a login to the target with this IQN or NQN. An NVMe attachment gets its namespace id here.
    pub(super) async fn admit(self: &Arc<Self>, target: &str, attachment: Attachment) -> Result<Visit, Refusal> {
        // Both protocols end the name with that of the volume.
        let records = HostRecords::new(&self.root, target.rsplit(':').next().unwrap_or(target));
        _ = timeout(DEPARTURE_TIMEOUT, self.wait_for_departures(&attachment)).await;
        let id = getrandom::u64().map_err(io::Error::from)?;
        self.connected().insert(id);
        let alive = watch::Sender::new(());
        let visit = Visit { hosts: self.clone(), records, id, attachment, is_doubted: false, borrowed: None, alive };
        spawn_blocking(move || visit.begin()).await.map_err(io::Error::from)?
    }
}

impl Visit {
    /// The other records, and the lock under which they were marked as connected.
    fn others(&self) -> io::Result<(Vec<Record>, MutexGuard<'_, BTreeSet<u64>>)> {
        let mut records = self.records.list(self.attachment.volume)?;
        records.retain(|record| record.id != self.id);
        let connected = self.hosts.connected();
        records.iter_mut().for_each(|record| record.is_connected = connected.contains(&record.id));
        Ok((records, connected))
    }

    fn begin(mut self) -> Result<Self, Refusal> {
        let (others, mut connected) = self.others()?;
        let (terms, borrowed) = match self.attachment.route {
            Route::Nvme { .. } => (Terms::Open, None),
            Route::Iscsi { .. } => {
                (rules::terms(&others, &self.attachment), rules::absent_predecessor(&others, &self.attachment))
            }
        };
        if terms == Terms::Refused {
            return Err(Refusal::Outdated);
        }
        connected.extend(borrowed);
        drop(connected);
        (self.is_doubted, self.borrowed) = (terms == Terms::NewOnly, borrowed);
        if let Route::Nvme { namespace, .. } = &mut self.attachment.route {
            *namespace = rules::namespace(&others, &self.attachment.host);
        }
        if borrowed.is_none() {
            // On a full disk, hosts must still be able to log in and free space.
            self.warn_of(self.store(&others));
        }
        Ok(self)
    }

    fn store(&self, others: &[Record]) -> io::Result<()> {
        self.records.add(self.id, &self.attachment, self.is_doubted)?;
        rules::replaced(others, &self.attachment).into_iter().try_for_each(|id| self.records.remove(id))
    }

    fn warn_of(&self, result: io::Result<()>) {
        if let Err(error) = result {
            tracing::warn!(host = self.attachment.host, %error, "cannot update the record of a host's attachment");
        }
    }

    /// The namespace id of an NVMe attachment.
    pub(super) fn namespace(&self) -> Option<u32> {
        match self.attachment.route {
            Route::Nvme { namespace, .. } => Some(namespace),
            Route::Iscsi { .. } => None,
        }
    }

    pub(super) fn is_for(&self, volume: VolumeId) -> bool {
        self.attachment.volume == volume
    }

    /// Whether the attachment has been outdated since its login. That can happen to the path to a standby target.
    pub(super) async fn is_outdated(&self) -> io::Result<bool> {
        let (records, id) = (self.records.clone(), self.id);
        spawn_blocking(move || records.is_marked(id)).await?
    }

    /// The check for an iSCSI session, and a future that records its result. That ends when the check is dropped.
    pub(super) fn check_arrival(self) -> (ArrivalCheck, impl Future<Output = Option<Self>>) {
        let ((report, mut arrival), (mut readmit, readmitted)) = (oneshot::channel(), oneshot::channel());
        let departure = Departure { attachment: self.attachment.clone(), visit: self.alive.subscribe() };
        let check = ArrivalCheck {
            report: Some(report),
            is_doubted: self.is_doubted,
            has_inquired: false,
            has_tested: false,
            has_missed_unit: false,
            readmitted: Some(readmitted),
            departure: Some((self.hosts.clone(), departure)),
        };
        let recorded = async move {
            let mut visit = self;
            // An idle client can be readmitted before its first I/O.
            let arrival = loop {
                if !visit.is_doubted {
                    break arrival.await;
                }
                if let Ok(arrival) = timeout(READMISSION_INTERVAL, &mut arrival).await {
                    break arrival;
                }
                visit = visit.update(Self::resume_if_readmitted).await?;
                if !visit.is_doubted {
                    _ = readmit.send(());
                    return Some(visit);
                }
            };
            let Ok(arrival) = arrival else { return Some(visit) };
            visit = visit.update(move |visit| visit.record_arrival(arrival)).await?;
            while visit.is_doubted {
                if timeout(READMISSION_INTERVAL, readmit.closed()).await.is_ok() {
                    return Some(visit);
                }
                visit = visit.update(Self::resume_if_readmitted).await?;
            }
            _ = readmit.send(());
            Some(visit)
        };
        (check, recorded)
    }

    async fn update(mut self, change: impl FnOnce(&mut Self) -> io::Result<()> + Send + 'static) -> Option<Self> {
        let update = move || {
            let result = change(&mut self);
            self.warn_of(result);
            self
        };
        spawn_blocking(update).await.ok()
    }

    fn record_arrival(&mut self, arrival: Arrival) -> io::Result<()> {
        match (arrival, self.borrowed.take()) {
            (Arrival::New, Some(borrowed)) => {
                self.hosts.connected().remove(&borrowed);
                let others = self.others()?.0;
                self.store(&others)
            }
            (Arrival::Reconnect | Arrival::Idle, Some(borrowed)) => {
                self.hosts.connected().remove(&self.id);
                self.id = borrowed;
                Ok(())
            }
            (Arrival::New, None) if self.is_doubted => {
                self.is_doubted = false;
                self.records.confirm(self.id)
            }
            (Arrival::New, None) => Ok(()),
            (Arrival::Reconnect, None) if self.is_doubted => {
                tracing::warn!(host = self.attachment.host, "all I/O fails: {}", Refusal::Outdated);
                Ok(())
            }
            (Arrival::Reconnect, None) => {
                let others = self.others()?.0;
                rules::predecessor(&others, &self.attachment).map_or(Ok(()), |id| self.records.remove(id))
            }
            // A session without I/O is no proof that a connected one of its name is dead.
            (Arrival::Idle, None) => {
                let others = self.others()?.0;
                rules::absent_predecessor(&others, &self.attachment).map_or(Ok(()), |id| self.records.remove(id))
            }
        }
    }

    fn resume_if_readmitted(&mut self) -> io::Result<()> {
        let records = self.records.list(self.attachment.volume)?;
        self.is_doubted = rules::has_outdated(&records, &self.attachment);
        if self.is_doubted { Ok(()) } else { self.records.add(self.id, &self.attachment, false) }
    }

    /// Forgets the attachment, because its host has ended it.
    pub(super) async fn log_out(self) {
        _ = spawn_blocking(move || self.warn_of(self.records.remove(self.id))).await;
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.hosts.connected().retain(|id| *id != self.id && Some(*id) != self.borrowed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_reconnect_waits_until_the_last_session_of_its_host_is_recorded() {
        let (root, volume) = (tempfile::tempdir().unwrap(), VolumeId::random());
        let hosts = Hosts::new(root.path().to_owned());
        let admit = async |number| {
            let route = Route::Iscsi { isid: [0x80, 0, 0, 0, 0, number] };
            let login = Attachment { host: String::from("a"), address: [127, 0, 0, 1].into(), volume, route };
            hosts.admit("iqn:db", login).await.unwrap()
        };
        drop(admit(1).await);
        HostRecords::new(root.path(), "db").outdate().unwrap();
        let (mut successor, recorded) = admit(2).await.check_arrival();
        assert!(successor.allows(&Command::TestUnitReady) && successor.allows(&Command::ReadCapacity10));
        drop(successor);
        let slow_disk = async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            drop(recorded.await);
        };
        assert!(!tokio::join!(admit(3), slow_disk).0.is_doubted);
        assert!(hosts.departures().is_empty());
    }
}
