//! Blobs: compressed bytes with a checksum or authenticated encryption.
//!
//! Each blob is bound to a *context* that says where it belongs, so a valid blob in the wrong place
//! is refused too.

use ring::rand::{SecureRandom, SystemRandom};
use ring::{aead, hkdf, hmac};
use zstd::zstd_safe::CParameter;

use super::Malformed;
use super::layout::Id;
use crate::error::{Error, Result};

const SALT_LEN: usize = 16;
const TAG_LEN: usize = 16;
/// The fastest regular level, so that a backup keeps up with the volume.
const ZSTD_LEVEL: i32 = 1;

/// The largest blob that `len` bytes can become.
pub(crate) const fn max_blob(len: usize) -> usize {
    len + len / 128 + 1024
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| Error::internal("the system has no random numbers"))?;
    Ok(bytes)
}

/// A secret from which the key of each blob is derived.
#[derive(Clone)]
pub(crate) struct Key(pub(crate) [u8; 32]);

impl Key {
    /// A random salt gives every blob its own key, so the constant nonce is never used twice with
    /// one key, whatever is retried or resumed.
    fn cipher(&self, salt: &[u8]) -> Option<(aead::LessSafeKey, aead::Nonce)> {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&self.0);
        let key = secret.expand(&[b"ballast blob"], &aead::AES_256_GCM).ok()?;
        Some((aead::LessSafeKey::new(key.into()), aead::Nonce::assume_unique_for_key([0; 12])))
    }

    /// Appends the tag and the salt.
    pub(crate) fn encrypt(&self, context: &str, mut bytes: Vec<u8>) -> Result<Vec<u8>> {
        let salt = random::<SALT_LEN>()?;
        let sealed = self
            .cipher(&salt)
            .and_then(|(key, nonce)| key.seal_in_place_append_tag(nonce, aead::Aad::from(context), &mut bytes).ok());
        sealed.ok_or_else(|| Error::internal("encryption failed"))?;
        bytes.extend(salt);
        Ok(bytes)
    }

    pub(crate) fn decrypt(&self, context: &str, blob: &[u8]) -> Option<Vec<u8>> {
        let (sealed, salt) = blob.split_last_chunk::<SALT_LEN>()?;
        let (key, nonce) = self.cipher(salt)?;
        let mut bytes = sealed.to_vec();
        let len = key.open_in_place(nonce, aead::Aad::from(context), &mut bytes).ok()?.len();
        bytes.truncate(len);
        Some(bytes)
    }
}

/// Encodes and decodes the blobs of one repository.
#[derive(Clone)]
pub(crate) enum Codec {
    Plain,
    Encrypted(Key),
}

impl Codec {
    pub(crate) fn encode(&self, context: &str, bytes: &[u8]) -> Result<Vec<u8>> {
        let mut compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL).map_err(Error::internal)?;
        compressor.set_parameter(CParameter::ChecksumFlag(true)).map_err(Error::internal)?;
        let mut blob = Vec::with_capacity(zstd::zstd_safe::compress_bound(bytes.len()) + TAG_LEN + SALT_LEN);
        compressor.compress_to_buffer(bytes, &mut blob).map_err(Error::internal)?;
        match self {
            Self::Plain => blob.extend(checksum(context, &blob)),
            Self::Encrypted(key) => blob = key.encrypt(context, blob)?,
        }
        // Packs hold many blobs and are limited by length, so spare capacity must not pile up.
        // Shrinking in place need not release it.
        Ok(if blob.len() < blob.capacity() / 8 * 7 { blob.as_slice().to_vec() } else { blob })
    }

    /// Refuses blobs that expand to more than `limit` bytes.
    pub(crate) fn decode(&self, context: &str, blob: &[u8], limit: usize) -> Result<Vec<u8>, Malformed> {
        let decrypted;
        let compressed = match self {
            Self::Plain => match blob.split_last_chunk::<4>() {
                Some((compressed, sum)) if *sum == checksum(context, compressed) => compressed,
                _ => return Err(Malformed("checksum mismatch")),
            },
            Self::Encrypted(key) => {
                decrypted = key.decrypt(context, blob).ok_or(Malformed("authentication failed"))?;
                &decrypted
            }
        };
        let len = match zstd::zstd_safe::get_frame_content_size(compressed) {
            Ok(Some(len)) if len <= limit as u64 => len as usize,
            _ => return Err(Malformed("invalid uncompressed size")),
        };
        zstd::bulk::decompress(compressed, len).map_err(|_| Malformed("decompression failed"))
    }

    /// The id under which a volume's packs and locks are stored.
    pub(crate) fn volume(&self, volume_id: &str) -> Id {
        let text = format!("ballast volume {volume_id}");
        match self {
            Self::Plain => Id::of(text.as_bytes()),
            Self::Encrypted(key) => {
                Id::from_digest(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key.0), text.as_bytes()).as_ref())
            }
        }
    }
}

fn checksum(context: &str, bytes: &[u8]) -> [u8; 4] {
    let mut crc = crc32fast::Hasher::new();
    crc.update(context.as_bytes());
    crc.update(bytes);
    crc.finalize().to_le_bytes()
}
