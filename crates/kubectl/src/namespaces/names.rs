//! Deterministic names, so that a repeated command finds its earlier objects.

use ballast_backup::Digest;

use crate::history::prefix;

const MAX_STANDBY_NAME: usize = 63;

pub(super) fn source(location: &str, namespace: &str) -> String {
    format!("restore-namespace-{}", hash(&format!("{location}/{namespace}")))
}

pub(super) fn restore(claim: &str) -> String {
    format!("{}-{}", prefix(claim), hash(claim))
}

pub(super) fn standby(first_claim: &str) -> String {
    if first_claim.len() <= MAX_STANDBY_NAME { first_claim.to_owned() } else { restore(first_claim) }
}

fn hash(text: &str) -> String {
    let mut digest = Digest::default();
    digest.update(0, text.as_bytes());
    digest.finish()[..12].to_owned()
}
