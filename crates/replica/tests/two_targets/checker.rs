//! Checks that a history is linearizable: a single disk with one owner at a time could have
//! produced it.
//!
//! **Owners.** Targets are ordered by their epochs. A target's first successful call proves that
//! its takeover is in the log; that time is the *end* of all targets with older epochs. No call
//! that begins after the end of its target may succeed, and the epochs of two targets must not
//! interleave.
//!
//! **Registers.** Each block, and the saved target state, is a register whose values are all
//! distinct. An acknowledged call took effect between its begin and its end. An unacknowledged
//! write took effect after its begin, or never; it did if its value was read. A newer epoch fences
//! an old target, so no call takes effect after the end of its target. Each effective call
//! therefore has an interval. The history is linearizable if a point can be chosen in each interval
//! so that every read returns the newest value.
//!
//! For distinct values, *zones* decide this exactly (P. Gibbons, E. Korach: Testing Shared
//! Memories, SIAM J. Comput. 26, 1997). The write of a value and its reads are adjacent in every
//! valid order. The value's zone spans from the earliest end to the latest begin of those calls. If
//! the earliest end comes first, the zone is *forward*: the register must have held the value
//! throughout. Otherwise it is *backward*: all the calls can be placed at one point within it. A
//! valid order exists if and only if no read ends before its write begins, no two forward zones
//! overlap, and no backward zone lies inside a forward zone. The check therefore has no false
//! positives or negatives.

use std::collections::{BTreeMap, HashMap};

use super::history::{Call, Event, Ownership, Register, Timestamp, Value};

const NEVER: Timestamp = Timestamp::MAX;

/// All calls of one value.
// Some fields appear only in failure messages.
#[allow(dead_code)]
#[derive(Clone, Copy, Debug)]
struct Zone {
    value: Value,
    writer: usize,
    written: (Timestamp, Timestamp),
    acknowledged: bool,
    reads: u64,
    earliest_end: Timestamp,
    latest_begin: Timestamp,
}

impl Zone {
    fn is_forward(&self) -> bool {
        self.earliest_end < self.latest_begin
    }

    fn include(&mut self, begin: Timestamp, end: Timestamp) {
        self.earliest_end = self.earliest_end.min(end);
        self.latest_begin = self.latest_begin.max(begin);
    }
}

/// Returns all violations; none if the history is valid.
pub fn check(events: &[Event], owners: &[Ownership]) -> Vec<String> {
    let mut violations = interleaved(owners);
    let ends = ends(events, owners);
    let late = |event: &&Event| event.end.is_some() && event.begin > ends[event.target];
    violations.extend(
        events.iter().filter(late).map(|event| format!("two owners: {event:?} begins after {}", ends[event.target])),
    );
    let mut registers: BTreeMap<Register, Vec<&Event>> = BTreeMap::new();
    for event in events {
        registers.entry(event.register).or_default().push(event);
    }
    for (register, events) in registers {
        violations
            .extend(check_register(&events, &ends).into_iter().map(|violation| format!("{register:?}: {violation}")));
    }
    violations
}

/// For each target, the time after which no new call may succeed.
fn ends(events: &[Event], owners: &[Ownership]) -> Vec<Timestamp> {
    let mut first_success = vec![NEVER; owners.len()];
    for event in events {
        let first = &mut first_success[event.target];
        *first = (*first).min(event.end.unwrap_or(NEVER));
    }
    let mut order: Vec<usize> = (0..owners.len()).filter(|target| owners[*target].last > 0).collect();
    order.sort_by_key(|target| owners[*target].last);
    let mut ends = vec![NEVER; owners.len()];
    let mut end = NEVER;
    for target in order.into_iter().rev() {
        ends[target] = end;
        end = end.min(first_success[target]);
    }
    ends
}

fn interleaved(owners: &[Ownership]) -> Vec<String> {
    let mut order: Vec<_> = owners.iter().enumerate().filter(|(_, owner)| owner.last > 0).collect();
    order.sort_by_key(|(_, owner)| owner.last);
    let bad = order.windows(2).filter(|pair| pair[1].1.first <= pair[0].1.last);
    bad.map(|pair| format!("a target came back after another had taken over: {:?} and {:?}", pair[0], pair[1]))
        .collect()
}

fn check_register(events: &[&Event], ends: &[Timestamp]) -> Vec<String> {
    let mut violations = Vec::new();
    // The initial value counts as written before all calls.
    let first = Zone {
        value: 0,
        writer: usize::MAX,
        written: (0, 0),
        acknowledged: true,
        reads: 0,
        earliest_end: 0,
        latest_begin: 0,
    };
    let mut zones = HashMap::from([(0, first)]);
    for event in events {
        let Call::Write(value) = event.call else { continue };
        let (begin, end) = (event.begin, event.end.unwrap_or(NEVER).min(ends[event.target]));
        let (writer, acknowledged) = (event.target, event.end.is_some());
        let (written, earliest_end, latest_begin) = ((begin, end), end, begin);
        let zone = Zone { value, writer, written, acknowledged, reads: 0, earliest_end, latest_begin };
        if zones.insert(value, zone).is_some() {
            violations.push(format!("the test wrote value {value} twice"));
        }
    }
    for event in events {
        let (Call::Read(value), Some(end)) = (event.call, event.end) else { continue };
        let end = end.min(ends[event.target]);
        match zones.get_mut(&value) {
            None => violations.push(format!("a value that was never written: {event:?}")),
            Some(zone) if end < zone.written.0 => {
                violations.push(format!("read before it was written: {event:?}, {zone:?}"))
            }
            Some(zone) => {
                zone.reads += 1;
                zone.include(event.begin, end);
            }
        }
    }
    // A write that was neither acknowledged nor read has no observable effect.
    let zones: Vec<Zone> = zones.into_values().filter(|zone| zone.acknowledged || zone.reads > 0).collect();
    let (mut forward, backward): (Vec<Zone>, Vec<Zone>) = zones.into_iter().partition(Zone::is_forward);
    forward.sort_by_key(|zone| zone.earliest_end);
    for pair in forward.windows(2).filter(|pair| pair[1].earliest_end < pair[0].latest_begin) {
        violations.push(format!("both were the newest, or one went back: {:?} and {:?}", pair[0], pair[1]));
    }
    for inner in backward {
        // The forward zones that begin before `inner`. If they do not overlap, only the last can
        // contain it.
        let before = forward.partition_point(|outer| outer.earliest_end < inner.latest_begin);
        let outer = before.checked_sub(1).map(|last| forward[last]);
        if let Some(outer) = outer.filter(|outer| inner.earliest_end < outer.latest_begin) {
            violations.push(format!("an acknowledged write is not seen, or went back: {inner:?} inside {outer:?}"));
        }
    }
    violations
}
