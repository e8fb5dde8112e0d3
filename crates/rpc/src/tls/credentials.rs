//! A certificate, its key and the trusted authorities, as files and as rustls configurations.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::cipher_suite;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

/// The most that a Kubernetes Secret can hold.
const MAX_FILE: usize = 1 << 20;

/// How a process treats plaintext.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Connects in plaintext and serves everyone.
    Off,
    /// Prefers TLS, falls back to plaintext, and serves everyone. For migration only.
    Permissive,
    /// Connects with TLS. Plaintext callers get health checks and nothing else.
    Required,
}

impl FromStr for Mode {
    type Err = TlsError;

    fn from_str(text: &str) -> Result<Self, TlsError> {
        match text.trim().to_ascii_lowercase().as_str() {
            "off" => Ok(Self::Off),
            "permissive" => Ok(Self::Permissive),
            "required" => Ok(Self::Required),
            _ => Err(TlsError::Mode),
        }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => "off",
            Self::Permissive => "permissive",
            Self::Required => "required",
        })
    }
}

/// Unusable credentials.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file is missing, unreadable or larger than 1 MiB.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A file holds no PEM section of the expected kind.
    #[error("{0} does not hold valid PEM data of the expected kind")]
    Pem(&'static str),
    /// An unknown mode.
    #[error("the TLS mode must be `off`, `permissive` or `required`")]
    Mode,
    /// rustls rejects a certificate or the key.
    #[error("invalid TLS credentials: {0}")]
    Invalid(#[from] rustls::Error),
}

/// The contents of a credentials directory or Secret. Certificates and the key are PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct Files {
    /// `ca.crt`: every trusted authority.
    pub authorities: String,
    /// `tls.crt`: this process's certificate, followed by any intermediates.
    pub certificate: String,
    /// `tls.key`: its private key.
    pub key: String,
    /// `mode`: required if the file is absent.
    pub mode: Mode,
}

impl Files {
    pub(super) fn read(directory: &Path) -> Result<Self, TlsError> {
        let mode = match read(directory, "mode") {
            Err(TlsError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => Mode::Required,
            text => text?.parse()?,
        };
        Ok(Self {
            authorities: read(directory, "ca.crt")?,
            certificate: read(directory, "tls.crt")?,
            key: read(directory, "tls.key")?,
            mode,
        })
    }
}

fn read(directory: &Path, name: &str) -> Result<String, TlsError> {
    let path = directory.join(name);
    ballast_input::text::read(&path, MAX_FILE).map_err(|source| TlsError::Read { path, source })
}

/// Parsed credentials.
pub struct Credentials {
    pub(super) mode: Mode,
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
    verifier: Arc<dyn ClientCertVerifier>,
    chain: Vec<CertificateDer<'static>>,
}

impl Credentials {
    /// Parses the files and checks that the key belongs to the certificate.
    pub fn new(files: &Files) -> Result<Self, TlsError> {
        // AES-128 first: it is the fastest on processors with AES instructions.
        let cipher_suites = vec![
            cipher_suite::TLS13_AES_128_GCM_SHA256,
            cipher_suite::TLS13_AES_256_GCM_SHA384,
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ];
        #[expect(deprecated, reason = "ring lacks post-quantum key exchange, but it is our one cryptography library")]
        let provider = Arc::new(CryptoProvider { cipher_suites, ..rustls::crypto::ring::default_provider() });
        let mut roots = RootCertStore::empty();
        for authority in certificates(&files.authorities, "ca.crt")? {
            roots.add(authority)?;
        }
        let roots = Arc::new(roots);
        let chain = certificates(&files.certificate, "tls.crt")?;
        let key = PrivateKeyDer::from_pem_slice(files.key.as_bytes()).map_err(|_| TlsError::Pem("tls.key"))?;
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|_| TlsError::Pem("ca.crt"))?;
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(verifier.clone())
            .with_single_cert(chain.clone(), key.clone_key())?;
        // A resumed session would skip the check of the certificate's expiry.
        server.send_tls13_tickets = 0;
        server.alpn_protocols = vec![b"h2".to_vec()];
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain.clone(), key)?;
        client.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self { mode: files.mode, client: Arc::new(client), server: Arc::new(server), verifier, chain })
    }

    /// Checks that a peer with the same authorities would accept this certificate now.
    pub fn verify(&self) -> Result<(), TlsError> {
        let (certificate, intermediates) = self.chain.split_first().ok_or(TlsError::Pem("tls.crt"))?;
        self.verifier.verify_client_cert(certificate, intermediates, UnixTime::now())?;
        Ok(())
    }
}

fn certificates(text: &str, file: &'static str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    parsed.ok().filter(|list| !list.is_empty()).ok_or(TlsError::Pem(file))
}
