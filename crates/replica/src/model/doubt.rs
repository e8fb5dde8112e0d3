//! Decides about a log entry whose payload is damaged in the journal's last batch, and that no voter could repair. No I/O.
//!
//! The entry is either torn and was never acknowledged, or it is corrupt. No replica can tell that alone. As in
//! Protocol-Aware Recovery, it is kept if anything shows that it was once intact, and is dropped only when every voter
//! has been asked, or when another replica can replace it.

use std::time::Duration;

use super::types::LogId;

/// How long a target may take to present its receipt to a replica that has restarted.
const RECEIPT_WAIT: Duration = Duration::from_secs(10);
/// How long a voter that responds may fail to send a block that it may have.
const COPY_WAIT: Duration = Duration::from_secs(30);

/// What another voter has reported.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Voter {
    pub is_witness: bool,
    /// The end of its log, without the entries that are in doubt there.
    pub sound: Option<LogId>,
    /// The last entry that its commit index or a receipt covers.
    pub acknowledged: Option<LogId>,
}

/// What is known about the entry.
#[derive(Clone, Debug)]
pub(crate) struct Findings<'a> {
    /// The entry and its successors in this replica's log.
    pub tail: &'a [LogId],
    /// Like [`Voter::acknowledged`], for this replica.
    pub acknowledged: Option<LogId>,
    /// The other voters.
    pub voters: &'a [Result<Voter, Silent>],
    /// Whether every voter that responded certainly lacks the damaged blocks.
    pub is_absent: bool,
    /// Whether a target has connected, and so has presented any receipt that it has.
    pub has_met_target: bool,
    /// Since these voters first responded.
    pub waited: Duration,
}

/// A voter that has not responded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Silent {
    pub is_witness: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The entry stays, and its damaged blocks are lost.
    Keep,
    /// The entry and its successors go. A leader will send them again, or has replaced them.
    Replace,
    /// They go, because they look like a torn write.
    Drop,
    Wait,
}

impl Findings<'_> {
    /// Whether a log that has entry `id` also has the damaged entry.
    fn is_covered_by(&self, id: Option<LogId>) -> bool {
        let Some(id) = id else { return false };
        self.tail.iter().rfind(|own| own.index <= id.index).is_some_and(|own| own.leader_id == id.leader_id)
    }

    pub(crate) fn verdict(&self) -> Verdict {
        assert!(!self.tail.is_empty(), "the damaged entry is in the log");
        if !self.is_absent && self.waited < COPY_WAIT {
            return Verdict::Wait;
        }
        let responding = || self.voters.iter().flatten();
        let replicas = || responding().filter(|voter| !voter.is_witness);
        // A witness gets an entry only after its leader has flushed it.
        let is_acknowledged = self.is_covered_by(self.acknowledged)
            || responding().any(|voter| {
                self.is_covered_by(voter.acknowledged) || (voter.is_witness && self.is_covered_by(voter.sound))
            });
        let is_held = replicas().any(|voter| self.is_covered_by(voter.sound));
        let is_replaceable = replicas().any(|voter| voter.sound >= self.tail.last().copied());
        let mut silent = self.voters.iter().filter_map(|voter| voter.err());
        if is_held && self.is_absent {
            // The other replica would serve the entry without these blocks too, and may need its other blocks.
            Verdict::Keep
        } else if is_replaceable {
            Verdict::Replace
        } else if is_acknowledged && silent.clone().all(|voter| voter.is_witness) {
            // While a replica is away, the volume waits for it instead of failing reads.
            Verdict::Keep
        } else if silent.next().is_none() && (self.has_met_target || self.waited >= RECEIPT_WAIT) {
            if is_held { Verdict::Replace } else { Verdict::Drop }
        } else {
            Verdict::Wait
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::types::LeaderId;

    const TAIL: [LogId; 2] = [id(1, 5), id(1, 6)];
    const AWAY: Result<Voter, Silent> = Err(Silent { is_witness: false });

    const fn id(term: u64, index: u64) -> LogId {
        LogId { leader_id: LeaderId { term, node_id: 1 }, index }
    }

    fn replica(sound: LogId) -> Voter {
        Voter { is_witness: false, sound: Some(sound), acknowledged: None }
    }

    fn findings(voters: &[Result<Voter, Silent>]) -> Findings<'_> {
        let waited = Duration::ZERO;
        Findings { tail: &TAIL, acknowledged: None, voters, is_absent: true, has_met_target: true, waited }
    }

    #[test]
    fn a_write_without_evidence_is_dropped_only_after_all_voters_and_the_target_had_their_turn() {
        let behind = Ok(replica(id(1, 4)));
        assert_eq!(findings(&[behind, behind]).verdict(), Verdict::Drop);
        assert_eq!(findings(&[behind, AWAY]).verdict(), Verdict::Wait);
        assert_eq!(findings(&[behind, Err(Silent { is_witness: true })]).verdict(), Verdict::Wait);
        let alone = |waited| Findings { has_met_target: false, waited, ..findings(&[]) }.verdict();
        assert_eq!([Duration::ZERO, RECEIPT_WAIT].map(alone), [Verdict::Wait, Verdict::Drop]);
    }

    #[test]
    fn a_receipt_a_commit_index_a_witness_or_a_sound_log_keeps_the_entry() {
        let (behind, entry) = (replica(id(1, 4)), Some(id(1, 5)));
        assert_eq!(Findings { acknowledged: entry, ..findings(&[]) }.verdict(), Verdict::Keep);
        assert_eq!(findings(&[Ok(Voter { acknowledged: entry, ..behind })]).verdict(), Verdict::Keep);
        assert_eq!(
            findings(&[Ok(behind), Ok(Voter { is_witness: true, sound: entry, ..behind })]).verdict(),
            Verdict::Keep
        );
        assert_eq!(findings(&[Ok(replica(id(1, 9))), AWAY]).verdict(), Verdict::Keep);
    }

    #[test]
    fn evidence_about_another_entry_does_not_count() {
        for other in [id(1, 4), id(2, 5), id(0, 9)] {
            assert_eq!(Findings { acknowledged: Some(other), ..findings(&[]) }.verdict(), Verdict::Drop);
        }
        assert_eq!(findings(&[Ok(replica(id(2, 5))), AWAY]).verdict(), Verdict::Replace);
    }

    #[test]
    fn no_block_is_given_up_while_a_replica_may_have_it() {
        let witness = Ok(Voter { is_witness: true, ..replica(id(1, 6)) });
        assert_eq!(Findings { waited: Duration::MAX, ..findings(&[witness, AWAY]) }.verdict(), Verdict::Wait);
        let holder = [Ok(replica(id(1, 6)))];
        let unreadable = |waited| Findings { is_absent: false, waited, ..findings(&holder) }.verdict();
        assert_eq!([RECEIPT_WAIT, COPY_WAIT].map(unreadable), [Verdict::Wait, Verdict::Replace]);
    }
}
