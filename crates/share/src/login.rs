//! How a node shows the server which address its NFS connections come from.
//!
//! The node sends its secret, and the server responds with one byte. After `ACCEPTED` it repeats that
//! byte every second, so that the node notices when the server has moved and logs in again. The address
//! stays admitted after the connection has ended.

use std::io;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use uuid::Uuid;

pub(crate) const SECRET_BYTES: usize = 32;
pub(crate) const ACCEPTED: u8 = b'Y';
pub(crate) const REFUSED: u8 = b'N';
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(1);
/// Short, because a Service routes to a dead pod until that is replaced.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(3);

/// 32 hexadecimal digits. It has no `Debug`, which keeps it out of logs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Secret(String);

/// The text is not a [`Secret`].
#[derive(Debug, thiserror::Error)]
#[error("a secret must have {SECRET_BYTES} hexadecimal digits")]
#[non_exhaustive]
pub struct MalformedSecret;

impl Secret {
    /// A random one.
    pub fn generate() -> Self {
        Self(Uuid::new_v4().simple().to_string())
    }

    /// For the publish context.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn digest(&self) -> String {
        HEXLOWER.encode(&Sha256::digest(&self.0)[..16])
    }
}

impl TryFrom<String> for Secret {
    type Error = MalformedSecret;

    fn try_from(text: String) -> Result<Self, MalformedSecret> {
        let is_valid = text.len() == SECRET_BYTES && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if is_valid { Ok(Self(text)) } else { Err(MalformedSecret) }
    }
}

impl FromStr for Secret {
    type Err = MalformedSecret;

    fn from_str(text: &str) -> Result<Self, MalformedSecret> {
        text.to_owned().try_into()
    }
}

/// Why a login failed or ended.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoginError {
    /// The server does not know the secret. Its list of clients may be behind.
    #[error("the server does not admit this node")]
    Refused,
    /// The server is not running, or cannot be reached.
    #[error(transparent)]
    Unreachable(#[from] io::Error),
}

/// A login that the server has accepted.
pub struct Login(TcpStream);

impl Login {
    /// Makes one attempt.
    pub async fn open(server: SocketAddr, secret: &Secret) -> Result<Self, LoginError> {
        let mut stream = timeout(TIMEOUT, TcpStream::connect(server)).await.map_err(io::Error::from)??;
        stream.write_all(secret.as_str().as_bytes()).await?;
        let mut login = Self(stream);
        login.heartbeat().await.map(|()| login)
    }

    /// Waits for the server's next sign of life.
    pub async fn heartbeat(&mut self) -> Result<(), LoginError> {
        let response = timeout(TIMEOUT, self.0.read_u8()).await.map_err(io::Error::from)??;
        if response == ACCEPTED { Ok(()) } else { Err(LoginError::Refused) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    #[test]
    fn the_digest_is_the_one_that_earlier_releases_stored() {
        let secret: Secret = "0123456789abcdef0123456789abcdef".parse().unwrap();
        assert_eq!(secret.digest(), "3eb1bd439947eb762998e566ccc2e099");
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]
        #[test]
        fn only_32_hexadecimal_digits_are_a_secret(digits in "[0-9a-f]{30,34}", other in "[^0-9a-fA-F]{0,1}") {
            let is_valid = digits.len() == SECRET_BYTES && other.is_empty();
            prop_assert_eq!(format!("{digits}{other}").parse::<Secret>().is_ok(), is_valid);
        }
    }
}
