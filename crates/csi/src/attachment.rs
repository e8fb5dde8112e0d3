//! The publish context: the address and credentials that a node needs to log in to a volume.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use ballast_api::Frontend;
use ballast_share::login::Secret;
use serde::{Deserialize, Serialize};
use tonic::Status;

/// Marks the sessions of CSI attachments, which share their IQN prefix with in-tree volumes.
pub(crate) const CHAP_USER_PREFIX: &str = "csi-";

/// The publish context. Deliberately not `Debug`, because it holds a secret.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Attachment {
    pub(crate) portal: SocketAddr,
    /// The IQN or NQN, which selects the protocol.
    pub(crate) target: String,
    /// The unit serial number (VPD page 80h) or the namespace's UUID, which is the CStorVolume's uid.
    pub(crate) serial: String,
    /// Unique to this attachment. NVMe derives its host NQN from the user, and its key from the secret.
    pub(crate) chap_user: String,
    pub(crate) chap_secret: String,
    pub(crate) read_only: bool,
    /// A path may lead to a standby target, and NVMe has no login redirect.
    pub(crate) needs_multipath: bool,
}

impl Attachment {
    pub(crate) fn protocol(&self) -> Frontend {
        Frontend::of_name(&self.target)
    }

    pub(crate) fn to_context(&self) -> HashMap<String, String> {
        let pairs = [
            ("portal", self.portal.to_string()),
            ("iqn", self.target.clone()),
            ("serial", self.serial.clone()),
            ("chapUser", self.chap_user.clone()),
            ("chapSecret", self.chap_secret.clone()),
            ("readOnly", self.read_only.to_string()),
        ];
        let multipath = self.needs_multipath.then(|| ("multipath", String::from("true")));
        pairs.into_iter().chain(multipath).map(|(key, value)| (key.to_owned(), value)).collect()
    }

    pub(crate) fn from_context(context: &HashMap<String, String>) -> Result<Self, Status> {
        Ok(Self {
            portal: field(context, "portal")?,
            target: field(context, "iqn")?,
            serial: field(context, "serial")?,
            chap_user: field(context, "chapUser")?,
            chap_secret: field(context, "chapSecret")?,
            read_only: field(context, "readOnly")?,
            needs_multipath: context.get("multipath").is_some_and(|value| value == "true"),
        })
    }
}

/// The publish context of a shared file volume. Nodes store it while they have the volume mounted.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Grant {
    pub(crate) server: IpAddr,
    pub(crate) secret: Secret,
    pub(crate) read_only: bool,
}

impl Grant {
    pub(crate) fn to_context(&self) -> HashMap<String, String> {
        let pairs = [
            ("nfsServer", self.server.to_string()),
            ("nfsSecret", self.secret.as_str().to_owned()),
            ("readOnly", self.read_only.to_string()),
        ];
        pairs.map(|(key, value)| (key.to_owned(), value)).into()
    }

    /// `None` for the context of an [`Attachment`].
    pub(crate) fn from_context(context: &HashMap<String, String>) -> Result<Option<Self>, Status> {
        if !context.contains_key("nfsServer") {
            return Ok(None);
        }
        let (server, secret) = (field(context, "nfsServer")?, field(context, "nfsSecret")?);
        Ok(Some(Self { server, secret, read_only: field(context, "readOnly")? }))
    }
}

/// Values end up in iscsiadm's arguments and in the kernel's connect options, so their alphabet is restricted.
fn field<T: FromStr>(context: &HashMap<String, String>, key: &str) -> Result<T, Status> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".:-[]".contains(&byte);
    let plain =
        |value: &&String| (1..=223).contains(&value.len()) && !value.starts_with('-') && value.bytes().all(allowed);
    let value = context.get(key).filter(plain).and_then(|value| value.parse().ok());
    value.ok_or_else(|| Status::invalid_argument(format!("publish_context.{key} is missing or malformed")))
}
