//! StorageClass parameters. Names ignore letter case and separators, and surrounding white space is dropped.

use std::collections::{BTreeMap, HashMap};

use ballast_api::IoLimits;
use ballast_api::k8s::config::typed::{ENCRYPTION, PERMISSIONS, RESTRICTIONS};
use ballast_input::{Keys, Warnings, fold, text};
use tonic::Status;

use super::records::is_object_name;
use crate::capability::{ENCRYPTED, FsType};

/// The CSI specification's limit for a map.
const MAX_BYTES: usize = 4096;
/// Parameters that the sidecars add or consume.
pub(super) const RESERVED: &str = "csi.storage.k8s.io/";
/// For suggestions.
pub(super) const KNOWN: [&str; 11] = [
    "cas-type",
    "cstorPoolCluster",
    "storagePoolClaim",
    "replicaCount",
    "cstorVolumePolicy",
    "fsType",
    "targetReplicas",
    "ioWaitSeconds",
    IoLimits::IOPS_KEY,
    IoLimits::MIB_PER_SECOND_KEY,
    ENCRYPTED,
];

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Parameters {
    /// The parameter that named the pools: `cstorPoolCluster` or `storagePoolClaim`.
    pub(super) pools_parameter: &'static str,
    /// A CStorPoolCluster is backed by a StoragePoolClaim of the same name.
    pub(super) pool_claim: String,
    pub(super) replicas: u32,
    pub(super) policy: Option<String>,
    pub(super) fs_type: Option<FsType>,
    pub(super) target_replicas: Option<u32>,
    pub(super) io_wait: Option<u32>,
    pub(super) limits: IoLimits,
    pub(super) encrypted: bool,
    /// Namespace and name.
    pub(super) pvc: Option<(String, String)>,
    pub(super) unknown: Vec<String>,
}

/// Parameters that are not consumed yet: the name as written and the value, by folded name.
struct Unread<'a>(BTreeMap<String, (&'a str, &'a str)>);

fn invalid(name: &str, value: &str, expected: &str) -> Status {
    Status::invalid_argument(format!("parameter {name} is {value:?}; expected {expected}"))
}

impl<'a> Unread<'a> {
    fn new(parameters: &'a HashMap<String, String>) -> Result<Self, Status> {
        if parameters.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > MAX_BYTES {
            return Err(Status::invalid_argument(format!("parameters exceed {MAX_BYTES} bytes")));
        }
        let mut unread = BTreeMap::new();
        for (name, value) in parameters {
            if let Some((other, _)) = unread.insert(fold(name), (name.as_str(), text::trim(value))) {
                return Err(Status::invalid_argument(format!(
                    "parameters {name:?} and {other:?} are the same; remove one"
                )));
            }
        }
        Ok(Self(unread))
    }

    fn text(&mut self, name: &str) -> Option<&'a str> {
        self.0.remove(&fold(name)).map(|(_, value)| value).filter(|value| !value.is_empty())
    }

    fn object(&mut self, name: &str) -> Result<Option<String>, Status> {
        match self.text(name) {
            Some(value) if !is_object_name(value) => Err(invalid(name, value, "the name of a Kubernetes object")),
            value => Ok(value.map(str::to_owned)),
        }
    }

    fn flag(&mut self, name: &str) -> Result<bool, Status> {
        let Some(value) = self.text(name) else { return Ok(false) };
        text::flag(value).ok_or_else(|| invalid(name, value, "true or false"))
    }

    /// The names of the remaining parameters. Fails if one looks like a safety setting.
    fn into_unknown(self) -> Result<Vec<String>, Status> {
        let safety = [RESTRICTIONS, ENCRYPTION].concat();
        let keys = Keys::new("parameter", &KNOWN).safety(&safety).permissions(PERMISSIONS);
        let check = |(name, value): (&str, &str)| match keys.resolve(name, &value.into(), &mut Warnings::default()) {
            Ok(_) => Ok(name.to_owned()),
            Err(error) => Err(Status::invalid_argument(error.to_string())),
        };
        self.0.into_values().filter(|(name, _)| !name.starts_with(RESERVED)).map(check).collect()
    }

    fn number(&mut self, name: &str, max: u32) -> Result<Option<u32>, Status> {
        let Some(value) = self.text(name) else { return Ok(None) };
        let number = value.parse().ok().filter(|number| (1..=max).contains(number));
        number.map(Some).ok_or_else(|| invalid(name, value, &format!("a number from 1 to {max}")))
    }
}

impl Parameters {
    pub(super) fn parse(parameters: &HashMap<String, String>) -> Result<Self, Status> {
        let mut unread = Unread::new(parameters)?;
        if let Some(engine) = unread.text("cas-type").filter(|engine| !engine.eq_ignore_ascii_case("cstor")) {
            return Err(invalid("cas-type", engine, "cstor"));
        }
        let (pools_parameter, pool_claim) =
            match (unread.object("cstorPoolCluster")?, unread.object("storagePoolClaim")?) {
                (Some(name), None) => ("cstorPoolCluster", name),
                (None, Some(name)) => ("storagePoolClaim", name),
                _ => {
                    return Err(Status::invalid_argument(
                        "set exactly one of the parameters cstorPoolCluster and storagePoolClaim",
                    ));
                }
            };
        Ok(Self {
            pools_parameter,
            pool_claim,
            replicas: unread.number("replicaCount", 5)?.unwrap_or(3),
            policy: unread.object("cstorVolumePolicy")?,
            fs_type: FsType::parse(unread.text("fsType").unwrap_or_default())?,
            target_replicas: unread.number("targetReplicas", 2)?,
            io_wait: unread.number("ioWaitSeconds", 86_400)?,
            limits: IoLimits::new(
                unread.number(IoLimits::IOPS_KEY, IoLimits::MAX)?,
                unread.number(IoLimits::MIB_PER_SECOND_KEY, IoLimits::MAX)?,
            ),
            encrypted: unread.flag(ENCRYPTED)?,
            pvc: unread.object("csi.storage.k8s.io/pvc/namespace")?.zip(unread.object("csi.storage.k8s.io/pvc/name")?),
            unknown: unread.into_unknown()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_parameter_never_gives_an_unencrypted_volume() {
        let with = |name: &str, value: &str| {
            Parameters::parse(
                &[("storage_pool_claim", "p"), (name, value)].map(|(name, value)| (name.into(), value.into())).into(),
            )
        };
        assert!(with("Encrypted ", "Yes").unwrap().encrypted);
        assert_eq!(with("encryption", "false").unwrap().unknown, ["encryption"]);
        for name in ["encrypt", "encryption", "encypted"] {
            assert!(with(name, "true").unwrap_err().message().contains("nearest known name is encrypted"), "{name}");
        }
    }
}
