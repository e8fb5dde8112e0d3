//! The names and keys that NVMe/TCP hosts and targets must agree on.

use data_encoding::{BASE64, HEXLOWER};
use sha2::{Digest as _, Sha256};

/// The port that a target listens on.
pub const PORT: u16 = 4420;
/// The ports of a volume's Service. A node connects one controller through each.
pub const SERVICE_PORTS: [u16; 2] = [PORT, PORT + 1];
/// The model number of every controller, by which a node recognises Ballast's volumes.
pub const MODEL: &str = "Ballast volume";
/// What precedes an attachment's user in its host NQN.
pub const HOST_PREFIX: &str = "nqn.2016-09.com.openebs.cstor.host:";

const KEY_PREFIX: &str = "DHHC-1:";
const PROOF_SEPARATOR: &str = ":secret-";

/// What a host without DH-HMAC-CHAP appends to its NQN instead. It does not reveal the attachment's key.
#[doc(hidden)]
pub fn host_proof(secret: &[u8]) -> String {
    let digest = Sha256::new().chain_update(PROOF_SEPARATOR).chain_update(secret).finalize();
    format!("{PROOF_SEPARATOR}{}", HEXLOWER.encode(&digest[..16]))
}

/// Splits a host NQN into the name that may be shown, and its [`host_proof`] if it has one.
#[doc(hidden)]
pub fn split_host(nqn: &str) -> (&str, Option<&str>) {
    match nqn.find(PROOF_SEPARATOR).filter(|_| nqn.starts_with(HOST_PREFIX)) {
        Some(at) => (&nqn[..at], Some(&nqn[at..])),
        None => (nqn, None),
    }
}

/// A DH-HMAC-CHAP secret (NVMe Base 2.0 section 8.13.5.8). Deliberately not `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub struct Key {
    transform: u8,
    bytes: Vec<u8>,
}

/// A secret starts like a DH-HMAC-CHAP key, but is not one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the secret starts with {KEY_PREFIX} but is not a valid key; create one with `nvme gen-dhchap-key`")]
#[non_exhaustive]
pub struct MalformedKey;

impl Key {
    /// The key for a CHAP secret: the secret itself if it has the form `DHHC-1:…`, and otherwise its SHA-256 digest.
    pub fn of_secret(secret: &[u8]) -> Result<Self, MalformedKey> {
        let Some(text) = secret.strip_prefix(KEY_PREFIX.as_bytes()) else {
            return Ok(Self { transform: 0, bytes: Sha256::digest(secret).to_vec() });
        };
        let [b'0', transform @ b'0'..=b'3', b':', encoded @ .., b':'] = text else { return Err(MalformedKey) };
        let decoded = BASE64.decode(encoded).map_err(|_| MalformedKey)?;
        let (bytes, crc) = decoded.split_last_chunk().ok_or(MalformedKey)?;
        if ![32, 48, 64].contains(&bytes.len()) || crc32fast::hash(bytes) != u32::from_le_bytes(*crc) {
            return Err(MalformedKey);
        }
        Ok(Self { transform: transform - b'0', bytes: bytes.to_vec() })
    }

    /// The id of the hash function that binds the key to its owner's NQN; 0 for none.
    pub fn transform(&self) -> u8 {
        self.transform
    }

    /// The key before its transformation.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The form that `nvme connect --dhchap-secret` takes.
    pub fn to_text(&self) -> String {
        let checked = [&self.bytes[..], &crc32fast::hash(&self.bytes).to_le_bytes()].concat();
        format!("{KEY_PREFIX}{:02}:{}:", self.transform, BASE64.encode(&checked))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_key_round_trips_and_a_damaged_one_is_refused(secret in "[a-z]{12,40}", at in 10..58usize) {
            let key = Key::of_secret(secret.as_bytes()).unwrap();
            let mut text = key.to_text().into_bytes();
            prop_assert!(Key::of_secret(&text) == Ok(key));
            prop_assert!(Key::of_secret(&text[..at]).is_err());
            text[at] ^= 1;
            prop_assert!(Key::of_secret(&text).is_err());
        }
    }
}
