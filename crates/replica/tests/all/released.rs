//! The released aliases of openraft's types keep their names and fields. These tests do not name openraft, because a
//! program that was written against a release need not depend on it.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::{PoolId, TargetId};
use ballast_replica::peer::answer::{decode_append, encode_append, encode_snapshot};
use ballast_replica::raft::codec::{decode_vote, encode_vote, entry_of, record_of};
use ballast_replica::raft::types::{
    Config, Entry, LeaderId, LogId, MemberNode, Membership, Raft, Snapshot, SnapshotMeta, StoredMembership, Vote,
};
use ballast_replica::snapshot::RebuildData;

use crate::support::Group;

const LEADER: LeaderId = LeaderId { term: 3, node_id: 2 };
const ID: LogId = LogId { leader_id: LEADER, index: 300 };

#[test]
fn the_aliases_of_stored_types_keep_their_fields() {
    let vote = Vote { leader_id: LEADER, committed: true };
    assert_eq!(decode_vote(&encode_vote(&vote)).unwrap(), Vote::new_committed(3, 2));

    let node = MemberNode { pool: PoolId::from_bytes([7; 16]) };
    let membership = Membership::new(vec![BTreeSet::from([2])], BTreeMap::from([(2, node)])).unwrap();
    assert_eq!(membership.get_joint_config(), &[BTreeSet::from([2])]);
    assert_eq!((membership.get_node(&2), membership.voter_ids().count()), (Some(&node), 1));

    let stored = StoredMembership::new(Some(ID), membership.clone());
    assert_eq!((stored.log_id(), stored.membership()), (&Some(ID), &membership));
    assert_eq!(stored.nodes().collect::<Vec<_>>(), [(&2, &node)]);

    let SnapshotMeta { last_log_id, last_membership } = SnapshotMeta::default();
    assert_eq!((last_log_id, last_membership), (None, StoredMembership::default()));
    assert_eq!(Config {}, Config::default());
}

#[test]
fn responses_keep_their_encoding() {
    assert_eq!(encode_append(Ok(Some(ID))), [0, 1, 3, 2, 0xac, 2]);
    assert_eq!(encode_snapshot(Vote::new_committed(3, 2)), [3, 2, 1]);
    // A conflict and a higher vote.
    for rejection in [&[1, 3, 2, 0xac, 2][..], &[2, 3, 2, 1]] {
        let decoded = decode_append(rejection).unwrap();
        assert!(decoded.is_err());
        assert_eq!(encode_append(decoded), rejection);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_aliases_of_a_running_member_keep_their_fields() {
    let group = Group::with_pools(1, 256 << 20).await;
    let (_, client) = group.open(TargetId::random(), true).await;
    let member = group.nodes[0].members.upgrade().unwrap().get(group.volume).unwrap();

    let record = member.store().read_log(0..1, 0).await.unwrap().remove(0);
    let Entry { log_id, payload } = entry_of(record.clone()).unwrap();
    assert_eq!(log_id.index, 0);
    assert_eq!(record_of(Entry { log_id, payload }).header, record.header);

    let raft: &Raft = member.raft();
    member.store().checkpoint().await.unwrap();
    let Snapshot { meta, snapshot } = raft.get_snapshot().await.unwrap().unwrap();
    assert_eq!(meta.last_membership.voter_ids().collect::<Vec<_>>(), [1]);
    assert!(matches!(snapshot, RebuildData::Local { .. }));
    drop((snapshot, member, client));
    group.stop().await;
}
