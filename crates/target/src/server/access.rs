//! Access control for a target: initiator names and a CHAP account.
//!
//! An initiator reports its own name, so the list of names only prevents mistakes. CHAP keeps
//! attackers out, provided that they cannot inject traffic into the network.

use std::sync::Arc;

use ballast_client::Attachments;

use crate::iscsi::login::{Access, ChapAccount, Credentials, LoginStatus};

/// The access rules of a target. The default admits every initiator.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TargetAccess {
    /// Allowed initiator names, or name prefixes followed by `*`. An empty list allows all names.
    pub initiators: Vec<String>,
    /// The credentials required of initiators, and the target's own for mutual CHAP.
    pub chap: Option<Arc<ChapAccount>>,
}

impl TargetAccess {
    /// Whether [`Self::initiators`] allows this name.
    pub fn admits(&self, initiator: &str) -> bool {
        let is_match = |allowed: &String| match allowed.strip_suffix('*') {
            // Names are compared in lower case (RFC 7143 section 4.2.7.2).
            Some(prefix) => initiator.get(..prefix.len()).is_some_and(|name| name.eq_ignore_ascii_case(prefix)),
            None => initiator.eq_ignore_ascii_case(allowed),
        };
        self.initiators.is_empty() || self.initiators.iter().any(is_match)
    }

    /// The authentication required of `initiator`, or the status that rejects its login.
    pub(super) fn authorize(&self, initiator: &str) -> Result<Access, LoginStatus> {
        if self.admits(initiator) { Ok(for_account(self.chap.as_ref())) } else { Err(LoginStatus::Forbidden) }
    }
}

pub(super) fn for_account(chap: Option<&Arc<ChapAccount>>) -> Access {
    chap.map_or(Access::Open, |account| Access::Chap(account.clone()))
}

/// Requires one-way CHAP as any of the attached users.
pub(super) fn for_attachments(list: &Attachments) -> Access {
    let users = list.credentials().filter_map(|(user, secret)| Credentials::new(user, secret).ok());
    Access::Chap(Arc::new(ChapAccount::any_of(users.collect())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn initiator_names_match_exactly_or_by_prefix_ignoring_case() {
        let access =
            |names: &[&str]| TargetAccess { initiators: names.iter().map(|n| (*n).to_owned()).collect(), chap: None };
        assert!(access(&[]).admits("iqn.any"));
        assert!(access(&["iqn.a", "iqn.b"]).admits("iqn.B"));
        assert!(!access(&["iqn.a", "iqn.b"]).admits("iqn.bb"));
        assert!(access(&["iqn.1993-08.org.debian:*"]).admits("iqn.1993-08.org.debian:01:abc"));
        assert!(!access(&["iqn.1993-08.org.debian:*"]).admits("iqn.1993-08.org"));
        assert!(!access(&["iqn.é*"]).admits("iqn.e"));
        assert_eq!(access(&["iqn.a"]).authorize("iqn.b"), Err(LoginStatus::Forbidden));
    }
}
