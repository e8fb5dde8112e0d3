//! A volume's identity and access rules, in the terms of NVMe.

use std::sync::Arc;

use ballast_api::nvme::{HOST_PREFIX, Key, host_proof};
use ballast_client::{Attachments, BlockDevice};
use subtle::ConstantTimeEq as _;

use crate::iscsi::login::ChapAccount;
use crate::nvme::auth::Keys;
use crate::nvme::connect::Names;
use crate::scsi::UnitState;
use crate::server::access::TargetAccess;
use crate::server::registry::Target;

/// All that is needed to accept a controller. A standby has it without a device.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Subsystem {
    pub(crate) uuid: [u8; 16],
    pub(crate) state: UnitState,
    pub(crate) access: TargetAccess,
    /// As [`BlockDevice::attachments`].
    pub(crate) attachments: Option<Arc<Attachments>>,
}

/// The terms on which a host may connect.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Grant {
    /// The attachment that the host belongs to.
    pub(super) user: Option<String>,
    /// `None` requires no authentication.
    pub(super) keys: Option<Keys>,
}

impl Grant {
    /// Whether a controller that connected on these terms may stay. As with iSCSI, a new CHAP password applies only to
    /// new connections. A new secret of an attachment revokes the old one.
    pub(super) fn outlasts(&self, now: &Self) -> bool {
        self == now || (self.user.is_none() && now.user.is_none() && self.keys.is_some())
    }

    /// `None` if a secret is a malformed key, which must not turn authentication off.
    pub(super) fn for_account(account: Option<&ChapAccount>) -> Option<Self> {
        let Some(account) = account else { return Some(Self::default()) };
        let key = |secret| Key::of_secret(secret).inspect_err(|error| tracing::warn!(%error, "refusing an NVMe host"));
        let (host, controller) = account.secrets()?;
        let keys = Keys { host: key(host).ok()?, controller: controller.map(key).transpose().ok()? };
        Some(Self { user: None, keys: Some(keys) })
    }
}

impl Subsystem {
    /// `None` until the device has loaded its attachments.
    pub(super) fn of(target: &Target<impl BlockDevice>) -> Option<Self> {
        let unit = &target.unit;
        unit.device.is_ready().then(|| Self {
            uuid: unit.geometry.naa,
            state: unit.state(),
            access: target.access(),
            attachments: unit.device.attachments(),
        })
    }

    /// `None` if the host may not connect.
    pub(super) fn grant(&self, names: &Names) -> Option<Grant> {
        let host = &names.host;
        if !self.access.admits(host) {
            return None;
        }
        let Some(attachments) = &self.attachments else { return Grant::for_account(self.access.chap.as_deref()) };
        let claimed = host.strip_prefix(HOST_PREFIX)?;
        let (user, secret) = attachments.credentials().find(|(user, _)| user == claimed)?;
        if let Some(proof) = &names.proof {
            let is_right = proof.as_bytes().ct_eq(host_proof(secret.as_bytes()).as_bytes());
            return bool::from(is_right).then_some(Grant { user: Some(user), keys: None });
        }
        let keys = Keys { host: Key::of_secret(secret.as_bytes()).ok()?, controller: None };
        Some(Grant { user: Some(user), keys: Some(keys) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_controller_outlasts_a_new_password_but_not_a_new_attachment() {
        let grant = |user: Option<&str>, secret: &[u8]| Grant {
            user: user.map(str::to_owned),
            keys: Some(Keys { host: Key::of_secret(secret).unwrap(), controller: None }),
        };
        assert!(grant(None, b"old").outlasts(&grant(None, b"new")));
        assert!(!grant(Some("node"), b"old").outlasts(&grant(Some("node"), b"new")));
        assert!(!grant(None, b"old").outlasts(&grant(Some("node"), b"old")));
        assert!(!Grant::default().outlasts(&grant(None, b"new")));
    }
}
