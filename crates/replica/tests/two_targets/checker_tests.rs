//! Tests the checker on fixed histories, and on small random histories against an exhaustive
//! search.

use ballast_test_support::Rng;

use super::checker::check;
use super::history::{Call, Event, Ownership, Register, Timestamp, Value};

const UNACKNOWLEDGED: Timestamp = 0;

fn event(target: usize, call: Call, begin: Timestamp, end: Timestamp) -> Event {
    let end = (end != UNACKNOWLEDGED).then_some(end);
    Event { target, register: Register::Block(0), call, begin, end }
}

fn write(target: usize, value: Value, begin: Timestamp, end: Timestamp) -> Event {
    event(target, Call::Write(value), begin, end)
}

fn read(target: usize, value: Value, begin: Timestamp, end: Timestamp) -> Event {
    event(target, Call::Read(value), begin, end)
}

/// Targets 0 and 1, which have taken over in this order.
const SUCCESSIVE_OWNERS: [Ownership; 2] = [Ownership { first: 1, last: 1 }, Ownership { first: 2, last: 3 }];

fn violations(events: &[Event]) -> String {
    check(events, &SUCCESSIVE_OWNERS).join("\n")
}

fn assert_valid(events: &[Event]) {
    assert_eq!(violations(events), "");
}

fn assert_violation(events: &[Event], expected: &str) {
    assert!(violations(events).contains(expected), "{expected:?} is not in: {:?}", violations(events));
}

#[test]
fn a_history_of_successive_targets_is_valid() {
    assert_valid(&[
        read(0, 0, 1, 2),
        write(0, 7, 3, 4),
        read(0, 7, 5, 6),
        read(1, 7, 7, 8),
        write(1, 8, 9, 10),
        read(1, 8, 11, 12),
    ]);
}

#[test]
fn concurrent_calls_are_valid_in_any_order() {
    assert_valid(&[write(0, 7, 1, 10), write(0, 8, 2, 11), read(0, 8, 3, 4), read(0, 7, 5, 12), read(0, 7, 13, 14)]);
    assert_valid(&[write(0, 7, 1, 10), read(0, 0, 2, 3), read(0, 7, 4, 5)]);
}

#[test]
fn an_unacknowledged_write_may_or_may_not_take_effect() {
    assert_valid(&[write(0, 7, 1, UNACKNOWLEDGED), read(1, 0, 5, 6), read(1, 0, 7, 8)]);
    assert_valid(&[write(0, 7, 1, UNACKNOWLEDGED), read(0, 0, 2, 3), read(1, 7, 5, 6)]);
}

#[test]
fn a_stale_read_is_found() {
    assert_violation(&[write(0, 7, 1, 2), read(0, 0, 3, 4)], "is not seen, or went back");
    assert_violation(&[write(0, 7, 1, 2), write(0, 8, 3, 4), read(0, 7, 5, 6)], "is not seen, or went back");
    // The old target reads after the new target's first response, so the read must not succeed at
    // all.
    let stale = [write(0, 7, 1, 2), write(1, 8, 3, 4), read(0, 7, 5, 6)];
    assert_violation(&stale, "is not seen, or went back");
    assert_violation(&stale, "two owners");
}

#[test]
fn a_lost_write_is_found() {
    assert_violation(
        &[write(0, 7, 1, 2), write(0, 8, 3, 4), read(1, 7, 5, 6), read(1, 7, 7, 8)],
        "is not seen, or went back",
    );
}

#[test]
fn two_writers_are_found() {
    assert_violation(&[write(0, 7, 1, 2), write(1, 8, 3, 4), write(0, 9, 5, 6)], "two owners");
    assert_violation(&[read(0, 0, 1, 2), read(1, 0, 3, 4), read(0, 0, 5, 6)], "two owners");
}

#[test]
fn a_value_that_reverts_is_found() {
    let back = [write(0, 7, 1, 2), write(0, 8, 3, 10), read(0, 8, 4, 5), read(0, 7, 6, 7)];
    assert_violation(&back, "went back");
    let alternating = [write(0, 7, 1, 20), write(0, 8, 2, 21), read(0, 7, 3, 4), read(0, 8, 5, 6), read(0, 7, 7, 8)];
    assert_violation(&alternating, "went back");
}

#[test]
fn a_late_write_of_the_old_target_is_found() {
    // An unacknowledged write may take effect, but not after the new target's first response.
    let late = [write(0, 7, 1, UNACKNOWLEDGED), read(1, 0, 2, 3), read(1, 0, 4, 5), read(1, 7, 6, 7)];
    assert_violation(&late, "both were the newest");
    let overwrites_newer = [write(0, 7, 1, UNACKNOWLEDGED), write(1, 8, 2, 3), read(1, 8, 4, 5), read(1, 7, 6, 7)];
    assert_violation(&overwrites_newer, "went back");
    // The same holds if the block has not been read before.
    let elsewhere = Event { register: Register::State, ..read(1, 0, 2, 3) };
    assert_violation(
        &[write(0, 7, 1, UNACKNOWLEDGED), elsewhere, write(1, 8, 4, 5), read(1, 7, 6, 7)],
        "not seen, or went back",
    );
}

#[test]
fn a_retried_write_that_is_applied_twice_is_found() {
    assert_violation(&[write(0, 7, 1, 2), write(0, 8, 3, 4), read(0, 8, 5, 6), read(0, 7, 7, 8)], "went back");
}

#[test]
fn a_load_of_stale_target_state_is_found() {
    let state = |event: Event| Event { register: Register::State, ..event };
    let saved = [state(write(0, 7, 1, 2)), state(write(0, 8, 3, 4)), state(write(0, 9, 5, UNACKNOWLEDGED))];
    for valid in [8, 9] {
        assert_valid(&[saved[0], saved[1], saved[2], state(read(1, valid, 6, 7))]);
    }
    assert_violation(
        &[saved[0], saved[1], saved[2], state(read(1, 7, 6, 7))],
        "State: an acknowledged write is not seen",
    );
}

#[test]
fn reads_of_unwritten_and_future_values_are_found() {
    assert_violation(&[read(0, 5, 1, 2)], "a value that was never written");
    assert_violation(&[read(0, 5, 1, 2), write(0, 5, 3, 4)], "read before it was written");
}

#[test]
fn interleaved_owner_epochs_are_found() {
    let owners = [Ownership { first: 1, last: 4 }, Ownership { first: 2, last: 3 }];
    assert!(check(&[], &owners).join("").contains("came back"));
}

/// Whether any order of the calls is valid. This applies the definition directly, for a few calls
/// of one target.
fn is_linearizable(events: &[Event], done: usize, value: Value) -> bool {
    if done + 1 == 1 << events.len() {
        return true;
    }
    let left = || events.iter().enumerate().filter(|(n, _)| done & (1 << n) == 0);
    let end = |event: &Event| event.end.unwrap_or(Timestamp::MAX);
    let earliest = left().map(|(_, event)| end(event)).min().unwrap_or(Timestamp::MAX);
    left().filter(|(_, event)| event.begin < earliest).any(|(n, event)| {
        let next = |value| is_linearizable(events, done | (1 << n), value);
        match event.call {
            Call::Write(new) => next(new) || (event.end.is_none() && next(value)),
            Call::Read(seen) => seen == value && next(value),
        }
    })
}

#[test]
fn the_checker_agrees_with_an_exhaustive_search_on_small_histories() {
    let mut random = Rng::new(4711);
    let mut counts = [0, 0];
    for _ in 0..30_000 {
        let calls = 2 + random.below(5);
        let writes = 1 + random.below(3).min(calls - 1);
        let mut timestamps: Vec<Timestamp> = (1..=2 * calls).collect();
        let mut draw = || timestamps.remove(random.below(timestamps.len() as u64) as usize);
        let spans: Vec<_> = (0..calls).map(|_| (draw(), draw())).map(|(a, b)| (a.min(b), a.max(b))).collect();
        let mut events = Vec::new();
        for (n, (begin, end)) in (1..).zip(spans) {
            events.push(match n {
                n if n > writes => read(0, random.below(writes + 1), begin, end),
                n if random.below(4) == 0 => write(0, n, begin, UNACKNOWLEDGED),
                n => write(0, n, begin, end),
            });
        }
        let valid = is_linearizable(&events, 0, 0);
        assert_eq!(check(&events, &SUCCESSIVE_OWNERS[..1]).is_empty(), valid, "{events:#?}");
        counts[usize::from(valid)] += 1;
    }
    assert!(counts.iter().all(|count| *count > 3000), "{counts:?}");
}
