//! Fault injection: which requests fail, and how.
//!
//! ```
//! use ballast_apisim::{Fault, Verb};
//! // The third apply of a persistent volume takes effect, but its response is lost.
//! let lost = Fault::nth(3).on(Verb::Apply).kind("persistentvolumes").disconnect().applied();
//! // One request in twenty is throttled.
//! let busy = Fault::random(5).status(429);
//! ```

use std::time::Duration;

use ballast_test_support::Rng;

use crate::route::Verb;

#[derive(Clone, Copy, Debug)]
enum When {
    Nth(u64),
    Every(u64),
    First(u64),
    Random(u8),
}

/// The outcome of a request as the client sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The server's real response.
    Normal,
    Status(u16),
    Disconnect,
    /// The connection freezes, and the client receives no further responses.
    Freeze,
}

/// The effect of a fault on one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Effect {
    pub(crate) outcome: Outcome,
    pub(crate) applied: bool,
    pub(crate) delay: Duration,
}

/// A fault injection rule. By default it matches every request, and fails the selected ones with status 500.
#[derive(Clone, Debug)]
pub struct Fault {
    when: When,
    verbs: Vec<Verb>,
    writes: bool,
    plural: Option<String>,
    name: Option<String>,
    connection: Option<String>,
    effect: Effect,
    matched: u64,
    triggered: u64,
}

/// The request attributes that filters match against.
pub(crate) struct RequestInfo<'a> {
    pub(crate) connection: &'a str,
    pub(crate) verb: Verb,
    pub(crate) plural: &'a str,
    pub(crate) name: Option<&'a str>,
}

impl Fault {
    fn when(when: When) -> Self {
        Self {
            when,
            verbs: Vec::new(),
            writes: false,
            plural: None,
            name: None,
            connection: None,
            effect: Effect { outcome: Outcome::Status(500), applied: false, delay: Duration::ZERO },
            matched: 0,
            triggered: 0,
        }
    }

    /// Affects only the `n`-th matching request, counting from 1.
    pub fn nth(n: u64) -> Self {
        Self::when(When::Nth(n))
    }

    /// Affects every `k`-th matching request.
    pub fn every(k: u64) -> Self {
        Self::when(When::Every(k.max(1)))
    }

    /// Affects the first `n` matching requests.
    pub fn first(n: u64) -> Self {
        Self::when(When::First(n))
    }

    /// Affects each matching request with this probability, using the server's seed.
    pub fn random(percent: u8) -> Self {
        Self::when(When::Random(percent))
    }

    /// Matches only requests with this verb. Repeat it to match several verbs.
    #[must_use]
    pub fn on(mut self, verb: Verb) -> Self {
        self.verbs.push(verb);
        self
    }

    /// Matches only mutating requests.
    #[must_use]
    pub fn writes(mut self) -> Self {
        self.writes = true;
        self
    }

    /// Matches only requests for the resource with this plural name.
    #[must_use]
    pub fn kind(mut self, plural: &str) -> Self {
        self.plural = Some(plural.to_owned());
        self
    }

    /// Matches only requests for the object with this name.
    #[must_use]
    pub fn named(mut self, name: &str) -> Self {
        self.name = Some(name.to_owned());
        self
    }

    /// Matches only requests on the named connection.
    #[must_use]
    pub fn from(mut self, connection: &str) -> Self {
        self.connection = Some(connection.to_owned());
        self
    }

    /// Responds with this HTTP status, such as 409, 429, 500, 503 or 504.
    #[must_use]
    pub fn status(mut self, code: u16) -> Self {
        self.effect.outcome = Outcome::Status(code);
        self
    }

    /// Breaks the connection instead of responding.
    #[must_use]
    pub fn disconnect(mut self) -> Self {
        self.effect.outcome = Outcome::Disconnect;
        self
    }

    /// Executes the request despite the fault, so that only its response is lost.
    #[must_use]
    pub fn applied(mut self) -> Self {
        self.effect.applied = true;
        self
    }

    /// Delays the request, then handles it normally.
    #[must_use]
    pub fn delay(mut self, time: Duration) -> Self {
        self.effect.delay = time;
        self.effect.applied = true;
        self.effect.outcome = Outcome::Normal;
        self
    }

    /// Simulates a client crash: no later request reaches the server, nor does this one unless [`Self::applied`].
    #[must_use]
    pub fn freeze(mut self) -> Self {
        self.effect.outcome = Outcome::Freeze;
        self
    }

    fn matches(&self, request: &RequestInfo<'_>) -> bool {
        (self.verbs.is_empty() || self.verbs.contains(&request.verb))
            && (!self.writes || request.verb.writes())
            && self.plural.as_deref().is_none_or(|plural| plural == request.plural)
            && self.name.as_deref().is_none_or(|name| Some(name) == request.name)
            && self.connection.as_deref().is_none_or(|connection| connection == request.connection)
    }

    fn triggers(&mut self, request: &RequestInfo<'_>, random: &mut Rng) -> bool {
        if !self.matches(request) {
            return false;
        }
        self.matched += 1;
        let is_due = match self.when {
            When::Nth(n) => self.matched == n,
            When::Every(k) => self.matched.is_multiple_of(k),
            When::First(n) => self.matched <= n,
            When::Random(percent) => random.percent(percent.into()),
        };
        self.triggered += u64::from(is_due);
        is_due
    }
}

/// The active fault rules. The first one that triggers determines the effect.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    faults: Vec<Fault>,
    /// The number of triggers by rules that have been cleared.
    cleared_triggers: u64,
}

impl Plan {
    pub(crate) fn add(&mut self, fault: Fault) {
        self.faults.push(fault);
    }

    pub(crate) fn clear(&mut self) {
        self.cleared_triggers = self.trigger_count();
        self.faults.clear();
    }

    pub(crate) fn trigger_count(&self) -> u64 {
        self.cleared_triggers + self.faults.iter().map(|fault| fault.triggered).sum::<u64>()
    }

    pub(crate) fn effect(&mut self, request: &RequestInfo<'_>, random: &mut Rng) -> Option<Effect> {
        let mut found = None;
        for fault in &mut self.faults {
            // Every rule counts the request, even if an earlier rule has triggered.
            if fault.triggers(request, random) && found.is_none() {
                found = Some(fault.effect);
            }
        }
        found
    }
}
