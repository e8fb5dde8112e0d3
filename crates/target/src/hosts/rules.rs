//! Decides what a login may do, given the recorded attachments of its volume's name. No I/O.

use std::net::{IpAddr, SocketAddr};

use ballast_api::VolumeId;
use serde::{Deserialize, Serialize};

/// The namespace id that a host sees unless one of its attachments has been outdated.
pub(crate) const FIRST_NAMESPACE: u32 = 1;
/// The most attachments that are recorded for one name. It is four times the limit of sessions.
const MAX_RECORDS: usize = 256;

/// One session or controller of a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attachment {
    /// The InitiatorName or the host NQN.
    pub(crate) host: String,
    pub(crate) address: IpAddr,
    pub(crate) volume: VolumeId,
    pub(crate) route: Route,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Route {
    Iscsi { isid: [u8; 6] },
    Nvme { portal: SocketAddr, namespace: u32 },
}

/// A recorded attachment.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) id: u64,
    pub(crate) attachment: Attachment,
    pub(crate) is_outdated: bool,
    pub(crate) is_connected: bool,
}

impl Record {
    /// Whether it shuts out an attachment: itself, or the earlier one that had the first namespace id.
    pub(crate) fn refuses(&self) -> bool {
        self.is_outdated
            || matches!(self.attachment.route, Route::Nvme { namespace, .. } if namespace != FIRST_NAMESPACE)
    }
}

/// The terms of an iSCSI login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Terms {
    Open,
    /// The session gets I/O only if it proves to be a new attachment.
    NewOnly,
    Refused,
}

impl Attachment {
    pub(crate) fn is_of(&self, host: &str) -> bool {
        self.host.eq_ignore_ascii_case(host)
    }

    /// Whether the ISID is of the random type (RFC 7143 section 11.12.5). libiscsi draws a new one when it reconnects.
    fn has_random_isid(&self) -> bool {
        matches!(self.route, Route::Iscsi { isid } if isid[0] >> 6 == 0b10)
    }

    /// Whether both are the same session, or the same path of an NVMe host.
    fn is_same_path(&self, other: &Self) -> bool {
        self.is_of(&other.host)
            && match (self.route, other.route) {
                (Route::Nvme { portal, .. }, Route::Nvme { portal: other_portal, .. }) => {
                    portal == other_portal && self.address == other.address
                }
                (route, other_route) => route == other_route,
            }
    }
}

/// The attachments that a session with a new random ISID might continue.
fn candidates<'a>(records: &'a [Record], login: &'a Attachment) -> impl Iterator<Item = &'a Record> {
    records.iter().filter(move |record| {
        let old = &record.attachment;
        login.has_random_isid() && old.has_random_isid() && old.is_of(&login.host)
    })
}

/// Whether the host had several sessions, and so may have a multipath map. A map outlives its sessions, takes any new
/// one for a further path, and sends it the writes that it has queued.
fn may_have_old_map(records: &[Record], login: &Attachment) -> bool {
    let is_path = |it: &Attachment| matches!(it.route, Route::Iscsi { .. }) && !it.has_random_isid();
    let own = records.iter().filter(|record| record.attachment.is_of(&login.host));
    is_path(login) && own.filter(|record| record.is_outdated && is_path(&record.attachment)).count() > 1
}

pub(crate) fn terms(records: &[Record], login: &Attachment) -> Terms {
    let is_reconnect = records.iter().any(|record| record.is_outdated && record.attachment.is_same_path(login));
    if is_reconnect || may_have_old_map(records, login) {
        return Terms::Refused;
    }
    let has_candidate = |is_outdated| {
        candidates(records, login).any(|record| !record.is_connected && record.is_outdated == is_outdated)
    };
    // A host that has attached afresh must still be able to reconnect.
    if has_candidate(true) && !has_candidate(false) { Terms::NewOnly } else { Terms::Open }
}

/// The current record that a login takes for its own until it proves to be a new attachment.
pub(crate) fn absent_predecessor(records: &[Record], login: &Attachment) -> Option<u64> {
    let absent = candidates(records, login).filter(|record| !record.is_outdated && !record.is_connected);
    absent.last().map(|record| record.id)
}

/// The record that a session continues, once it has proved to be a reconnect.
pub(crate) fn predecessor(records: &[Record], login: &Attachment) -> Option<u64> {
    let current: Vec<&Record> = candidates(records, login).filter(|record| !record.is_outdated).collect();
    match current[..] {
        // The target may not have noticed yet that the earlier connection is dead.
        [only] => Some(only.id),
        _ => absent_predecessor(records, login),
    }
}

/// Whether any attachment of the session's host is shut out.
pub(crate) fn has_outdated(records: &[Record], login: &Attachment) -> bool {
    records.iter().any(|record| record.is_outdated && record.attachment.is_of(&login.host))
}

/// The namespace id for a new controller. All current paths of a host share it, and no outdated one has it.
pub(crate) fn namespace(records: &[Record], host: &str) -> u32 {
    let highest = |is_outdated: bool| {
        let own = records.iter().filter(|record| record.is_outdated == is_outdated && record.attachment.is_of(host));
        let ids = own.filter_map(|record| match record.attachment.route {
            Route::Nvme { namespace, .. } => Some(namespace),
            Route::Iscsi { .. } => None,
        });
        ids.max()
    };
    let unused = highest(true).map_or(FIRST_NAMESPACE, |outdated| outdated.saturating_add(1));
    highest(false).map_or(unused, |current| current.max(unused))
}

/// The records to delete once that of `login` is stored: one of its own path, and the oldest beyond the limit. An NVMe
/// host can have several controllers on a path, and the others may still return.
pub(crate) fn replaced(records: &[Record], login: &Attachment) -> Vec<u64> {
    let ended = records.iter().filter(|record| !record.is_connected);
    // A copy of a machine has the name and the ISID of its original, but not its address.
    let is_own = |record: &&Record| record.attachment.is_same_path(login) && record.attachment.address == login.address;
    let (mut own, others): (Vec<_>, Vec<_>) = ended.partition(is_own);
    own.sort_by_key(|record| record.is_outdated);
    let others = [others, own.split_off(own.len().min(1))].concat();
    let excess = (records.len() - own.len() + 1).saturating_sub(MAX_RECORDS);
    // A host that floods the list loses its own records first.
    let (same_host, other_hosts): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|record| record.attachment.is_of(&login.host));
    own.extend(same_host.into_iter().chain(other_hosts).take(excess));
    own.iter().map(|record| record.id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINUX: u8 = 0x00;
    const RANDOM: u8 = 0x80;

    fn attachment(host: &str, route: Route) -> Attachment {
        Attachment { host: host.to_owned(), address: [10, 0, 0, 1].into(), volume: VolumeId::random(), route }
    }

    fn session(host: &str, kind: u8, number: u8) -> Attachment {
        attachment(host, Route::Iscsi { isid: [kind, 2, 0x3d, 0, 0, number] })
    }

    fn path(host: &str, port: u16, namespace: u32) -> Attachment {
        attachment(host, Route::Nvme { portal: ([10, 0, 0, 2], port).into(), namespace })
    }

    fn absent(id: u64, attachment: Attachment) -> Record {
        Record { id, attachment, is_outdated: false, is_connected: false }
    }

    fn outdated(id: u64, attachment: Attachment) -> Record {
        Record { is_outdated: true, ..absent(id, attachment) }
    }

    #[test]
    fn only_the_outdated_isid_of_a_host_is_refused() {
        let records = [outdated(1, session("a", LINUX, 1)), absent(2, session("a", LINUX, 2))];
        assert_eq!(terms(&records, &session("A", LINUX, 1)), Terms::Refused);
        for login in [session("a", LINUX, 2), session("a", LINUX, 3), session("b", LINUX, 1), session("a", RANDOM, 1)] {
            assert_eq!(terms(&records, &login), Terms::Open, "{login:?}");
        }
        assert_eq!(replaced(&records, &session("a", LINUX, 2)), [2]);
    }

    #[test]
    fn a_host_with_two_outdated_sessions_gets_no_new_path() {
        let records = [outdated(1, session("a", LINUX, 1)), outdated(2, session("a", LINUX, 2))];
        assert_eq!(terms(&records, &session("a", LINUX, 3)), Terms::Refused);
        assert_eq!(terms(&records, &session("b", LINUX, 3)), Terms::Open);
        let records = [outdated(1, session("a", LINUX, 1)), outdated(2, session("a", RANDOM, 2))];
        assert_eq!(terms(&records, &session("a", LINUX, 3)), Terms::Open, "libiscsi is no path of a map");
    }

    #[test]
    fn a_copy_of_a_host_does_not_replace_the_record_of_its_original() {
        let copy = Attachment { address: [10, 0, 0, 9].into(), ..session("a", LINUX, 1) };
        assert!(replaced(&[absent(1, session("a", LINUX, 1))], &copy).is_empty());
        assert_eq!(
            terms(&[outdated(1, session("a", LINUX, 1))], &copy),
            Terms::Refused,
            "its address may have changed"
        );
    }

    #[test]
    fn a_new_random_isid_is_doubted_unless_it_can_continue_a_current_attachment() {
        let (login, old) = (session("a", RANDOM, 9), outdated(1, session("a", RANDOM, 1)));
        let fresh = absent(2, session("a", RANDOM, 2));
        let records = [old.clone(), Record { is_connected: true, ..fresh.clone() }];
        assert_eq!(terms(&records, &login), Terms::NewOnly);
        assert_eq!(predecessor(&records[1..], &login), Some(2), "its connection may be dead");
        assert_eq!(terms(&records, &session("b", RANDOM, 9)), Terms::Open);
        let records = [old, fresh];
        assert_eq!((terms(&records, &login), predecessor(&records, &login)), (Terms::Open, Some(2)));
    }

    #[test]
    fn all_paths_of_a_host_move_to_the_same_unused_namespace() {
        assert_eq!(namespace(&[], "a"), FIRST_NAMESPACE);
        assert_eq!(namespace(&[absent(1, path("a", 1, 1))], "a"), 1);
        let records = [outdated(1, path("a", 1, 1)), outdated(2, path("a", 2, 1))];
        assert_eq!((namespace(&records, "a"), namespace(&records, "b")), (2, 1));
        assert_eq!(replaced(&records, &path("a", 1, 2)), [1]);
        let twins = [outdated(1, path("a", 1, 1)), outdated(2, path("a", 1, 1)), absent(3, path("a", 1, 2))];
        assert_eq!(replaced(&twins[..2], &path("a", 1, 2)), [1], "the other controller may return");
        assert_eq!(replaced(&twins[1..], &path("a", 1, 2)), [3]);
        assert_eq!(namespace(&[absent(3, path("a", 1, 2)), records[1].clone()], "a"), 2);
        assert_eq!(namespace(&[outdated(3, path("a", 1, 2)), records[1].clone()], "a"), 3);
    }

    #[test]
    fn a_flood_of_sessions_displaces_only_its_own_hosts_records() {
        let flood = (1..=255).map(|number| absent(number.into(), session("b", RANDOM, number)));
        let records: Vec<_> = [outdated(0, session("a", LINUX, 1))].into_iter().chain(flood).collect();
        assert_eq!(replaced(&records, &session("b", RANDOM, 0)), [1]);
        assert!(replaced(&records[1..], &session("b", RANDOM, 0)).is_empty());
    }
}
