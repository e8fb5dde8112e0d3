//! The security stage (RFC 7143 sections 6.3.2 and 12): selects the authentication method and
//! decides when the stage may end.
//!
//! The administrator chooses between no authentication and CHAP ([`Access`]). An initiator cannot
//! bypass CHAP by skipping the stage or by offering only None.

use super::chap::{Challenge, Chap};
use super::{Access, LoginStatus, text};

/// Keys that belong to this stage; they are errors in any other.
const KEYS: [&str; 6] = ["AuthMethod", "CHAP_A", "CHAP_I", "CHAP_C", "CHAP_N", "CHAP_R"];

#[derive(Debug)]
enum Method {
    /// AuthMethod has not been negotiated yet. Holds the challenge in case CHAP is selected.
    Undecided(Challenge),
    None,
    Chap(Chap),
}

/// State of the security stage.
#[derive(Debug)]
pub(super) struct Security {
    access: Access,
    method: Method,
}

impl Security {
    pub(super) fn new(challenge: Challenge) -> Self {
        Self { access: Access::Open, method: Method::Undecided(challenge) }
    }

    /// Whether `key` belongs to the security stage.
    pub(super) fn owns(key: &str) -> bool {
        KEYS.contains(&key)
    }

    /// Whether `key` may repeat within one login. In mutual CHAP, both sides send a challenge and a
    /// response.
    pub(super) fn may_repeat(key: &str) -> bool {
        key.starts_with("CHAP_")
    }

    /// Sets the required authentication, which depends on the initiator and target names.
    pub(super) fn require(&mut self, access: Access) {
        self.access = access;
    }

    pub(super) fn chap_user(&self) -> Option<&str> {
        match &self.method {
            Method::Chap(chap) => chap.user(),
            Method::None | Method::Undecided(_) => None,
        }
    }

    /// Whether the stage may end or be skipped.
    pub(super) fn is_satisfied(&self) -> bool {
        match (&self.access, &self.method) {
            (_, Method::Chap(chap)) => chap.is_done(),
            // Section 6.3.2: an initiator that offers no method gets the default, None.
            (Access::Open, Method::None | Method::Undecided(_)) => true,
            (Access::Chap(_), Method::None | Method::Undecided(_)) => false,
        }
    }

    /// Handles the keys of one request and appends the response keys to `out`. `transit` is the
    /// request's T bit.
    pub(super) fn step(
        &mut self,
        pairs: &[(String, String)],
        transit: bool,
        out: &mut Vec<u8>,
    ) -> Result<(), LoginStatus> {
        let mut chap_pairs = Vec::new();
        for (key, value) in pairs {
            match key.as_str() {
                "AuthMethod" => self.choose(value, out)?,
                key => chap_pairs.push((key, value.as_str())),
            }
        }
        match &mut self.method {
            Method::Chap(chap) => chap.step(&chap_pairs, out),
            // Keys of a method that was not chosen.
            _ if !chap_pairs.is_empty() => Err(LoginStatus::InitiatorError),
            // The initiator is leaving the stage without having offered CHAP.
            Method::Undecided(_) if transit && matches!(self.access, Access::Chap(_)) => {
                Err(LoginStatus::AuthenticationFailed)
            }
            _ => Ok(()),
        }
    }

    /// Selects the method that the administrator requires, if the initiator offers it.
    fn choose(&mut self, list: &str, out: &mut Vec<u8>) -> Result<(), LoginStatus> {
        let Method::Undecided(challenge) = &self.method else { return Err(LoginStatus::InitiatorError) };
        let (name, method) = match &self.access {
            Access::Open => ("None", Method::None),
            Access::Chap(account) => ("CHAP", Method::Chap(Chap::new(account.clone(), challenge.clone()))),
        };
        if !list.split(',').any(|method| method == name) {
            return Err(LoginStatus::AuthenticationFailed);
        }
        self.method = method;
        text::put(out, "AuthMethod", name);
        Ok(())
    }
}
