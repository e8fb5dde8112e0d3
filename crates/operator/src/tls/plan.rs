//! Decides the cluster's TLS mode, its trust bundle, and when a certificate is replaced. No I/O.
//!
//! ```text
//! off <--> permissive <--> required
//! ```
//! Pods see a changed Secret up to [`TlsOptions::propagation`] later, each at its own time. Every step
//! therefore interoperates with the step before it, and waits that long before the next one.

use std::time::Duration;

use ballast_rpc::tls::Mode;
use jiff::Timestamp;

use crate::options::{TlsOptions, Wanted};

/// What every Secret carries besides its certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Policy {
    pub(super) mode: Mode,
    /// The trusted CA certificates in PEM form.
    pub(super) authorities: String,
    /// When either last changed.
    pub(super) since: Timestamp,
}

/// How many pool and target Deployments have credentials.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rollout {
    pub(super) with: usize,
    pub(super) without: usize,
    /// Of those with credentials, the ones that may still run an older pod.
    pub(super) updating: usize,
}

/// When a certificate was issued, and whether by the current CA.
#[derive(Clone, Copy, Debug)]
pub(super) struct Issued {
    pub(super) at: Timestamp,
    pub(super) lifetime: Duration,
    pub(super) by_current: bool,
}

fn age(since: Timestamp, now: Timestamp) -> Duration {
    now.duration_since(since).try_into().unwrap_or_default()
}

/// The policy that follows `old`. `authority` is the current CA's certificate.
pub(super) fn next(
    old: Option<&Policy>,
    authority: &str,
    (rollout, certificates): (Rollout, &[Issued]),
    options: &TlsOptions,
    now: Timestamp,
) -> Policy {
    let settled = |since| age(since, now) >= options.propagation;
    let mode = next_mode(old.map(|old| old.mode), old.is_some_and(|old| settled(old.since)), rollout, options.wanted);
    let Some(old) = old else { return Policy { mode, authorities: authority.to_owned(), since: now } };
    let authorities = if !old.authorities.contains(authority) {
        format!("{}{authority}", old.authorities)
    } else if certificates.iter().all(|issued| issued.by_current && settled(issued.at)) {
        authority.to_owned()
    } else {
        old.authorities.clone()
    };
    let since = if mode == old.mode && authorities == old.authorities { old.since } else { now };
    Policy { mode, authorities, since }
}

fn next_mode(old: Option<Mode>, settled: bool, rollout: Rollout, wanted: Wanted) -> Mode {
    let on = match wanted {
        Wanted::On => true,
        Wanted::Off => false,
        Wanted::Auto => old.map_or(rollout.with > 0, |mode| mode != Mode::Off) || rollout.with + rollout.without == 0,
    };
    let complete = rollout.without + rollout.updating == 0;
    match (old, on) {
        (_, true) if rollout.with + rollout.without == 0 => Mode::Required,
        (None, true) if rollout.without == 0 => Mode::Required,
        (Some(Mode::Required), true) => Mode::Required,
        (Some(Mode::Permissive), true) if complete && settled => Mode::Required,
        (None, false) if rollout.with == 0 => Mode::Off,
        (Some(Mode::Off), false) => Mode::Off,
        (Some(Mode::Permissive), false) if settled => Mode::Off,
        _ => Mode::Permissive,
    }
}

/// Whether a certificate is due for replacement. Renewal after a third of its lifetime leaves two
/// thirds for an outage of the operator.
pub(super) fn is_due(issued: Issued, policy: &Policy, options: &TlsOptions, now: Timestamp) -> bool {
    if issued.by_current {
        age(issued.at, now) >= issued.lifetime.min(options.lifetime) / 3
    } else {
        age(policy.since, now) >= options.propagation
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: Rollout = Rollout { with: 0, without: 0, updating: 0 };
    const PLAIN: Rollout = Rollout { with: 0, without: 4, updating: 0 };
    const SECURED: Rollout = Rollout { with: 4, without: 0, updating: 0 };

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(seconds).unwrap()
    }

    #[test]
    fn auto_secures_a_new_install_and_leaves_an_upgraded_one() {
        assert_eq!(next_mode(None, false, NONE, Wanted::Auto), Mode::Required);
        assert_eq!(next_mode(None, false, PLAIN, Wanted::Auto), Mode::Off);
        assert_eq!(next_mode(Some(Mode::Off), true, PLAIN, Wanted::Auto), Mode::Off);
        assert_eq!(next_mode(None, false, SECURED, Wanted::Auto), Mode::Required, "the Secret was deleted");
        assert_eq!(next_mode(Some(Mode::Required), true, PLAIN, Wanted::Auto), Mode::Required);
    }

    #[test]
    fn a_migration_passes_through_permissive_in_both_directions() {
        assert_eq!(next_mode(Some(Mode::Off), true, PLAIN, Wanted::On), Mode::Permissive);
        for unfinished in [Rollout { without: 1, ..SECURED }, Rollout { updating: 1, ..SECURED }] {
            assert_eq!(next_mode(Some(Mode::Permissive), true, unfinished, Wanted::On), Mode::Permissive);
        }
        assert_eq!(next_mode(Some(Mode::Permissive), false, SECURED, Wanted::On), Mode::Permissive);
        assert_eq!(next_mode(Some(Mode::Permissive), true, SECURED, Wanted::On), Mode::Required);
        assert_eq!(next_mode(Some(Mode::Required), true, SECURED, Wanted::Off), Mode::Permissive);
        assert_eq!(next_mode(Some(Mode::Permissive), false, SECURED, Wanted::Off), Mode::Permissive);
        assert_eq!(next_mode(Some(Mode::Permissive), true, SECURED, Wanted::Off), Mode::Off);
    }

    #[test]
    fn a_new_ca_is_trusted_before_it_signs_and_the_old_one_is_dropped_last() {
        let options = TlsOptions::default();
        let issued = |seconds, by_current| Issued { at: at(seconds), lifetime: options.lifetime, by_current };
        let step = |old: &Policy, certificate, now| next(Some(old), "B", (SECURED, &[certificate]), &options, at(now));
        let first = Policy { mode: Mode::Required, authorities: String::from("A"), since: at(0) };
        let both = step(&first, issued(0, false), 1000);
        assert_eq!((both.authorities.as_str(), both.since), ("AB", at(1000)));
        assert!(!is_due(issued(0, false), &both, &options, at(1179)));
        assert!(is_due(issued(0, false), &both, &options, at(1180)));
        assert_eq!(step(&both, issued(0, false), 9000), both);
        assert_eq!(step(&both, issued(1200, true), 1379), both);
        assert_eq!(step(&both, issued(1200, true), 1380).authorities, "B");
        assert!(!is_due(issued(0, true), &both, &options, at(29 * 86_400)));
        assert!(is_due(issued(0, true), &both, &options, at(30 * 86_400)));
    }
}
