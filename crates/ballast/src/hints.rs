//! Hint files: copies of the latest SetPeers and SetVolumes requests. They let a restarted process find its peers or
//! volumes while the control plane is down. On Kubernetes they are mounted from ConfigMaps.
//!
//! ```json
//! {"peers": [{"pool": "6f0c…-uuid", "endpoint": "pool-a.storage.svc:7000"}]}
//!
//! {"volumes": [{"volume": "9b1d…-uuid", "name": "db", "iqn": "iqn.2016-09.com.openebs.cstor:db", "blocks": 262144,
//!               "replicas": [{"pool": "6f0c…-uuid", "endpoint": "pool-a.storage.svc:7000"}]}]}
//! ```
//! Ids are UUIDs, endpoints are `host:port` or `unix:/path`, and `blocks` counts 4 KiB. A volume may also have `readOnly`, and
//! the I/O limits `maxIOPS` and `maxMiBPerSecond`, which only this file sets. An unknown key gets a warning, because a newer
//! control plane may write more. One that looks like a restriction makes the file invalid.
//! An NQN in `iqn`, or in its synonym `nqn`, selects NVMe/TCP.
//!
//! A hint is optional. After a missing or invalid file, the process logs it, starts, and waits for the control plane.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ballast_api::control::{Peer as WirePeer, TargetVolume};
use ballast_api::{Frontend, IoLimits, PoolId, VolumeId};
use ballast_input::{KeyError, Keys, WarningLog, Warnings, json, text};
use ballast_rpc::{Endpoint, EndpointError};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Enough for 10,000 volumes.
const MAX_BYTES: usize = 16 << 20;

const READ_ONLY: &str = "readOnly";
const RESTRICTIONS: &[&str] =
    &[READ_ONLY, "ro", "protect", "iops", IoLimits::IOPS_KEY, IoLimits::MIB_PER_SECOND_KEY, "chap", "initiators"];
const PERMISSIONS: &[&str] = &["writable", "readWrite", "rw"];
const SYNONYMS: &[(&str, &[&str])] = &[
    (READ_ONLY, &[READ_ONLY, "ro", "protect", "writable", "readWrite", "rw"]),
    (IoLimits::IOPS_KEY, &[IoLimits::IOPS_KEY, "iops"]),
    (IoLimits::MIB_PER_SECOND_KEY, &[IoLimits::MIB_PER_SECOND_KEY]),
];
const PEERS_FILE: Keys = Keys::new("key", &["peers"]);
const VOLUMES_FILE: Keys = Keys::new("key", &["volumes"]).safety(RESTRICTIONS).permissions(PERMISSIONS);
const PEER_KEYS: Keys = Keys::new("key", &["pool", "endpoint"]).safety(RESTRICTIONS).permissions(PERMISSIONS);
const VOLUME_KEYS: Keys = Keys::new(
    "key",
    &[
        "volume",
        "name",
        "iqn",
        "nqn",
        "blocks",
        "replicas",
        READ_ONLY,
        IoLimits::IOPS_KEY,
        IoLimits::MIB_PER_SECOND_KEY,
    ],
)
.safety(RESTRICTIONS)
.permissions(PERMISSIONS)
.synonyms(SYNONYMS);

/// A process has one file, which it may read every second.
static WARNINGS: WarningLog = WarningLog::new();

/// Why a hint file cannot be used.
#[derive(Debug, thiserror::Error)]
enum HintError {
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("{} is malformed: {source}; see `--help` for the format", path.display())]
    Malformed { path: PathBuf, source: serde_json::Error },
    #[error("{}: {source}", path.display())]
    Key { path: PathBuf, source: KeyError },
    #[error("{}: {source}", path.display())]
    Endpoint { path: PathBuf, source: EndpointError },
    /// An I/O limit is out of range or not a number.
    #[error("{}: {key} of volume {volume} is {value}; write a number from 1 to {}", path.display(), IoLimits::MAX)]
    Limit { path: PathBuf, volume: String, key: &'static str, value: String },
}

#[derive(Deserialize)]
struct PeersFile {
    peers: Vec<Peer>,
}

#[derive(Deserialize)]
struct VolumesFile {
    volumes: Vec<Volume>,
}

trait HintFile: DeserializeOwned {
    /// Rewrites keys and values in their standard spelling.
    fn normalize(file: &mut Value, warnings: &mut Warnings) -> Result<(), KeyError>;
}

impl HintFile for PeersFile {
    fn normalize(file: &mut Value, warnings: &mut Warnings) -> Result<(), KeyError> {
        PEERS_FILE.normalize(file, warnings)?;
        json::items(file, "peers").try_for_each(|peer| PEER_KEYS.normalize(peer, warnings))
    }
}

impl HintFile for VolumesFile {
    fn normalize(file: &mut Value, warnings: &mut Warnings) -> Result<(), KeyError> {
        VOLUMES_FILE.normalize(file, warnings)?;
        for volume in json::items(file, "volumes") {
            VOLUME_KEYS.normalize(volume, warnings)?;
            json::items(volume, "replicas").try_for_each(|peer| PEER_KEYS.normalize(peer, warnings))?;
            if let Some(flag) = volume.get(READ_ONLY).and_then(json::flag) {
                volume[READ_ONLY] = flag.into();
            }
            if let Some(blocks) = volume.get("blocks").and_then(json::number) {
                volume["blocks"] = blocks.into();
            }
        }
        Ok(())
    }
}

#[derive(Deserialize)]
struct Peer {
    pool: PoolId,
    endpoint: String,
}

#[derive(Deserialize)]
struct Volume {
    volume: VolumeId,
    name: String,
    #[serde(alias = "nqn")]
    iqn: String,
    blocks: u64,
    replicas: Vec<Peer>,
    #[serde(default, rename = "readOnly")]
    read_only: bool,
    #[serde(rename = "maxIOPS")]
    max_iops: Option<Value>,
    #[serde(rename = "maxMiBPerSecond")]
    max_mib_per_second: Option<Value>,
}

/// Loads a pool's peers at startup. The list is empty without a valid file.
pub(crate) fn peers(path: Option<&Path>) -> Vec<(PoolId, Endpoint)> {
    load_and_log(path, read_peers).unwrap_or_default()
}

/// Loads the peers for a command that cannot work without them.
pub(crate) fn required_peers(path: &Path) -> anyhow::Result<Vec<(PoolId, Endpoint)>> {
    read_peers(path)?.ok_or_else(|| anyhow::anyhow!("the peer file {} does not exist", path.display()))
}

fn read_peers(path: &Path) -> Result<Option<Vec<(PoolId, Endpoint)>>, HintError> {
    let Some(file) = read::<PeersFile>(path)? else { return Ok(None) };
    let peers = file.peers.iter().map(|peer| Ok((peer.pool, endpoint(path, peer)?)));
    peers.collect::<Result<_, _>>().map(Some)
}

/// A file's volumes, and its JSON with the keys as they were written. A missing file has no volumes.
pub(crate) fn volumes_to_edit(path: &Path) -> anyhow::Result<(Vec<TargetVolume>, Value)> {
    match read_volumes(path)? {
        Some(volumes) => Ok((volumes, json::parse(&text::read(path, MAX_BYTES)?)?)),
        None => Ok((Vec::new(), serde_json::json!({"volumes": []}))),
    }
}

/// Loads a target's volumes at startup; `None` without a valid file.
pub(crate) fn volumes(path: Option<&Path>) -> Option<Vec<TargetVolume>> {
    load_and_log(path, read_volumes)
}

/// Reloads the volumes at run time. `None` if the file is missing or invalid, so that the current list is kept.
pub(crate) fn reload_volumes(path: &Path) -> Option<Vec<TargetVolume>> {
    read_volumes(path)
        .inspect_err(|error| tracing::warn!(%error, "cannot reload the volume list; keeping the current one"))
        .ok()
        .flatten()
}

/// The I/O limits of a target's volumes; `None` if the file is missing or invalid.
pub(crate) fn limits(path: &Path) -> Option<HashMap<VolumeId, IoLimits>> {
    read_limits(path)
        .inspect_err(|error| tracing::warn!(%error, "cannot load the I/O limits; keeping the current ones"))
        .ok()
        .flatten()
}

fn read_limits(path: &Path) -> Result<Option<HashMap<VolumeId, IoLimits>>, HintError> {
    let Some(file) = read::<VolumesFile>(path)? else { return Ok(None) };
    file.volumes.iter().map(|volume| Ok((volume.volume, limits_of(path, volume)?))).collect::<Result<_, _>>().map(Some)
}

fn limits_of(path: &Path, volume: &Volume) -> Result<IoLimits, HintError> {
    let limit = |key: &'static str, value: Option<&Value>| {
        let Some(value) = value else { return Ok(None) };
        match json::number(value).and_then(|number| u32::try_from(number).ok()) {
            Some(number @ 1..=IoLimits::MAX) => Ok(Some(number)),
            _ => Err(HintError::Limit {
                path: path.to_owned(),
                volume: volume.name.clone(),
                key,
                value: value.to_string(),
            }),
        }
    };
    Ok(IoLimits::new(
        limit(IoLimits::IOPS_KEY, volume.max_iops.as_ref())?,
        limit(IoLimits::MIB_PER_SECOND_KEY, volume.max_mib_per_second.as_ref())?,
    ))
}

fn read_volumes(path: &Path) -> Result<Option<Vec<TargetVolume>>, HintError> {
    let Some(file) = read::<VolumesFile>(path)? else { return Ok(None) };
    file.volumes.into_iter().map(|volume| wire(path, volume)).collect::<Result<_, _>>().map(Some)
}

fn wire(path: &Path, volume: Volume) -> Result<TargetVolume, HintError> {
    // A volume with an invalid limit must not be served without one.
    limits_of(path, &volume)?;
    let replica =
        |peer: &Peer| Ok(WirePeer { pool: peer.pool.to_bytes(), endpoint: endpoint(path, peer)?.to_string() });
    Ok(TargetVolume {
        volume: volume.volume.to_bytes(),
        replicas: volume.replicas.iter().map(replica).collect::<Result<_, _>>()?,
        name: volume.name,
        // Unlike an IQN, an NQN is case-sensitive.
        iqn: if Frontend::of_name(&volume.iqn) == Frontend::Nvme { volume.iqn } else { volume.iqn.to_lowercase() },
        blocks: volume.blocks,
        read_only: volume.read_only,
        closed: false,
    })
}

fn endpoint(path: &Path, peer: &Peer) -> Result<Endpoint, HintError> {
    peer.endpoint.parse().map_err(|source| HintError::Endpoint { path: path.to_owned(), source })
}

fn load_and_log<T>(path: Option<&Path>, read: impl FnOnce(&Path) -> Result<Option<T>, HintError>) -> Option<T> {
    let path = path?;
    match read(path) {
        Ok(Some(hint)) => {
            tracing::info!(file = %path.display(), "starting with hints");
            Some(hint)
        }
        Ok(None) => {
            tracing::warn!(file = %path.display(), "no hints: the file does not exist");
            None
        }
        Err(error) => {
            tracing::error!(%error, "starting without hints");
            None
        }
    }
}

/// `None` if the file does not exist.
fn read<T: HintFile>(path: &Path) -> Result<Option<T>, HintError> {
    let text = match text::read(path, MAX_BYTES) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(HintError::Read { path: path.to_owned(), source }),
    };
    let malformed = |source| HintError::Malformed { path: path.to_owned(), source };
    let (mut file, mut warnings) = (json::parse(&text).map_err(malformed)?, Warnings::default());
    let normalized = T::normalize(&mut file, &mut warnings);
    WARNINGS.report(path, warnings);
    normalized.map_err(|source| HintError::Key { path: path.to_owned(), source })?;
    json::typed(file).map(Some).map_err(malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const POOL: &str = "6f0c3a52-9d1e-4d0f-8a55-0a4a6f1a7c11";
    const VOLUME: &str = "9b1d1c86-30c5-4ad7-9f4c-6f3c1e0b8f7a";

    fn file(text: &str) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        file
    }

    #[test]
    fn hint_files_parse_into_peers_and_volumes() {
        let hint = file(&format!(
            r#"{{"peers": [{{"pool": "{POOL}", "endpoint": "pool-a.storage.svc:7000", "zone": "new"}}], "version": 2}}"#
        ));
        let peers = peers(Some(hint.path()));
        assert_eq!(peers, [(POOL.parse().unwrap(), Endpoint::Tcp("pool-a.storage.svc:7000".into()))]);

        let hint = file(&format!(
            r#"{{"volumes": [{{"volume": "{VOLUME}", "name": "db", "iqn": "iqn.2016-09.com.openebs.cstor:db",
                 "blocks": 262144, "readOnly": true, "replicas": [{{"pool": "{POOL}", "endpoint": "http://[fd00::1]:7000"}}]}}]}}"#
        ));
        let volumes = volumes(Some(hint.path())).unwrap();
        let expected = TargetVolume {
            volume: VOLUME.parse::<VolumeId>().unwrap().to_bytes(),
            name: "db".into(),
            iqn: "iqn.2016-09.com.openebs.cstor:db".into(),
            blocks: 262_144,
            read_only: true,
            closed: false,
            replicas: vec![WirePeer {
                pool: POOL.parse::<PoolId>().unwrap().to_bytes(),
                endpoint: "[fd00::1]:7000".into(),
            }],
        };
        assert_eq!(volumes, [expected]);
    }

    #[test]
    fn io_limits_are_read_and_a_bad_one_is_named() {
        let with = |fields: &str| {
            file(&format!(
                r#"{{"volumes": [{{"volume": "{VOLUME}", "name": "db", "iqn": "iqn.a", "blocks": 1, "replicas": []{fields}}}]}}"#
            ))
        };
        let loaded = |fields: &str| limits(with(fields).path()).unwrap()[&VOLUME.parse::<VolumeId>().unwrap()];
        assert_eq!(loaded(""), IoLimits::default());
        assert_eq!(loaded(r#", "maxIOPS": 500, "maxMiBPerSecond": 20"#), IoLimits::new(Some(500), Some(20)));
        for (key, value) in [("maxIOPS", "0"), ("maxIOPS", "-1"), ("maxMiBPerSecond", r#""20Mi""#)] {
            let file = with(&format!(r#", "{key}": {value}"#));
            let error = read_volumes(file.path()).unwrap_err().to_string();
            assert!(error.contains(&format!("{key} of volume db is {value}")), "{error}");
            assert_eq!(limits(file.path()), None);
        }
    }

    fn volumes_with(fields: &str) -> String {
        format!(
            r#"{{"volumes": [{{"volume": "{VOLUME}", "name": "db", "iqn": "iqn.a", "blocks": 1, "replicas": [], {fields}}}]}}"#
        )
    }

    #[test]
    fn an_nqn_keeps_its_case_under_either_key() {
        for name in [r#""iqn": "nqn.a:Db""#, r#""NQN": "nqn.a:Db""#] {
            let text = volumes_with(r#""readOnly": false"#).replace(r#""iqn": "iqn.a""#, name);
            assert_eq!(volumes(Some(file(&text).path())).unwrap()[0].iqn, "nqn.a:Db");
        }
    }

    #[test]
    fn spelling_does_not_change_a_volume() {
        let clean = volumes_with(r#""readOnly": true, "maxIOPS": 5"#);
        let read = |text: &str| (volumes(Some(file(text).path())), limits(file(text).path()));
        assert!(read(&clean).0.unwrap()[0].read_only);
        for (from, to) in [
            ("readOnly", "readonly"),
            ("readOnly", "read_only"),
            ("maxIOPS", "maxIops"),
            ("true", r#"" True""#),
            (": 5", r#": "5""#),
            ("iqn.a", " IQN.A "),
            (r#"{"volumes"#, "\u{feff}{\"Volumes"),
        ] {
            assert_eq!(read(&clean.replace(from, to)), read(&clean), "{to}");
        }
    }

    #[test]
    fn a_volume_is_not_served_without_a_restriction_that_it_may_have() {
        for fields in [
            r#""readOnyl": true"#,
            r#""writable": false"#,
            r#""maxIOP": 5, "readOnly": true"#,
            r#""readOnly": true, "readOnly": false"#,
            r#""access": "ro""#,
            r#""accessMode": "ReadOnly""#,
            r#""accessModes": ["ReadOnlyMany"]"#,
            r#""mode": "ro", "readOnly": false"#,
            r#""mountOptions": "noatime,ro""#,
            r#""options": {"readOnly": true}"#,
            r#""write": false"#,
            r#""allowWrites": "no""#,
        ] {
            let error = read_volumes(file(&volumes_with(fields)).path()).unwrap_err().to_string();
            assert!(error.contains(fields.split('"').nth(1).unwrap()), "{error}");
        }
    }

    #[test]
    fn a_key_that_restricts_nothing_does_not_keep_a_volume_from_being_served() {
        for fields in [
            r#""project": "x", "ops": "team a", "chapter": 1, "country": "RO""#,
            r#""writable": true, "write": true, "mode": "rw", "access": "ReadWrite", "writeCache": false"#,
            r#""_comment_readOnly": "see ticket", "comment": "read-only", "comment": "b""#,
            r#""readOnly": true, "writable": false, "mode": "ro", "readOnlySince": "May""#,
            r#""maxIOPS": 5, "previousIOPS": 9"#,
        ] {
            let volumes = read_volumes(file(&volumes_with(fields)).path()).unwrap().unwrap();
            assert_eq!(volumes[0].read_only, fields.starts_with("\"readOnly"), "{fields}");
        }
    }

    #[test]
    fn an_oversized_file_is_refused() {
        let large = file("");
        large.as_file().set_len(1 << 40).unwrap();
        assert!(read_volumes(large.path()).unwrap_err().to_string().contains("exceeds the limit"));
    }

    #[test]
    fn an_empty_volume_list_differs_from_a_missing_file() {
        assert_eq!(volumes(Some(file(r#"{"volumes": []}"#).path())), Some(Vec::new()));
        assert_eq!(volumes(None), None);
        assert_eq!(volumes(Some(Path::new("/nonexistent/volumes.json"))), None);
        assert!(peers(Some(Path::new("/nonexistent/peers.json"))).is_empty());
    }

    #[test]
    fn the_error_for_a_malformed_file_names_the_problem() {
        let wrong = |text: &str| {
            let file = file(text);
            let read = read::<PeersFile>(file.path())
                .and_then(|read| read.unwrap().peers.iter().try_for_each(|peer| endpoint(file.path(), peer).map(drop)));
            assert!(peers(Some(file.path())).is_empty(), "it starts without");
            read.unwrap_err().to_string()
        };
        assert!(wrong("").contains("malformed"));
        assert!(wrong("{\"peers\": [").contains("line 1"));
        assert!(wrong(r#"{"volumes": []}"#).contains("peers"));
        assert!(wrong(r#"{"peers": [{"pool": "7", "endpoint": "h:1"}]}"#).contains("malformed"));
        let text = wrong(&format!(r#"{{"peers": [{{"pool": "{POOL}", "endpoint": "nohost"}}]}}"#));
        assert!(text.contains("nohost") && text.contains("host:port"), "{text}");
    }
}
