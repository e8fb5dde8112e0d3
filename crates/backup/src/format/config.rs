//! `repository.json`: the format version and the wrapped key.

use std::num::NonZeroU32;

use data_encoding::HEXLOWER;
use ring::pbkdf2;
use serde::{Deserialize, Serialize};

use super::FORMAT_VERSION;
use super::codec::{Codec, Key, random};
use super::layout::CONFIG;
use crate::error::{Error, Result};

pub(crate) const MAX_CONFIG: usize = 64 << 10;
/// Bounds the time that a forged file can cost.
const MAX_ITERATIONS: u32 = 10_000_000;

/// The only field that every version has.
#[derive(Deserialize)]
struct Version {
    format: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Config {
    format: u64,
    encryption: Option<Encryption>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Encryption {
    iterations: u32,
    salt: String,
    key: String,
    /// Tells a damaged file from a wrong passphrase.
    crc32: u32,
}

impl Encryption {
    fn checksum(&self) -> u32 {
        crc32fast::hash(format!("{} {} {}", self.iterations, self.salt, self.key).as_bytes())
    }
}

fn derive(passphrase: &str, salt: &[u8], iterations: u32) -> Option<Key> {
    let iterations = NonZeroU32::new(iterations).filter(|count| count.get() <= MAX_ITERATIONS)?;
    let mut key = [0; 32];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, passphrase.as_bytes(), &mut key);
    Some(Key(key))
}

/// The file of a new repository.
pub(crate) fn create(passphrase: Option<&str>, iterations: u32) -> Result<Vec<u8>> {
    let mut config = Config { format: FORMAT_VERSION, encryption: None };
    if let Some(passphrase) = passphrase {
        let salt = random::<16>()?;
        let wrapper =
            derive(passphrase, &salt, iterations).ok_or_else(|| Error::internal("invalid iteration count"))?;
        let key = HEXLOWER.encode(&wrapper.encrypt(CONFIG, random::<32>()?.to_vec())?);
        let encryption = Encryption { iterations, salt: HEXLOWER.encode(&salt), key, crc32: 0 };
        config.encryption = Some(Encryption { crc32: encryption.checksum(), ..encryption });
    }
    let mut bytes = serde_json::to_vec_pretty(&config).map_err(Error::internal)?;
    bytes.push(b'\n');
    Ok(bytes)
}

/// Checks the version and unlocks the key.
pub(crate) fn open(bytes: &[u8], passphrase: Option<&str>) -> Result<Codec> {
    let corrupt = |reason: &str| Error::corrupt(CONFIG, reason);
    match serde_json::from_slice::<Version>(bytes) {
        Ok(Version { format: FORMAT_VERSION }) => {}
        Ok(Version { format: 0 }) | Err(_) => return Err(corrupt("no valid format version")),
        Ok(Version { format }) => return Err(Error::NewerFormat { found: format, supported: FORMAT_VERSION }),
    }
    let config: Config = serde_json::from_slice(bytes).map_err(|_| corrupt("invalid fields"))?;
    let (encryption, passphrase) = match (config.encryption, passphrase) {
        (None, None) => return Ok(Codec::Plain),
        (None, Some(_)) => return Err(Error::NotEncrypted),
        (Some(_), None) => return Err(Error::PassphraseRequired),
        (Some(encryption), Some(passphrase)) => (encryption, passphrase),
    };
    if encryption.crc32 != encryption.checksum() {
        return Err(corrupt("checksum mismatch"));
    }
    let hex = |text: &str| HEXLOWER.decode(text.as_bytes()).map_err(|_| corrupt("invalid hexadecimal digits"));
    let wrapper = derive(passphrase, &hex(&encryption.salt)?, encryption.iterations)
        .ok_or_else(|| corrupt("invalid iteration count"))?;
    let key = wrapper.decrypt(CONFIG, &hex(&encryption.key)?).ok_or(Error::WrongPassphrase)?;
    Ok(Codec::Encrypted(Key(key.try_into().map_err(|_| corrupt("invalid key length"))?)))
}
