//! Verifies a server against the certificates that the user gave.

use std::sync::Arc;

use ballast_input::text;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

use crate::error::{Error, Result};

#[expect(deprecated, reason = "ring lacks post-quantum key exchange, but it is our one cryptography library")]
pub(crate) fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

pub(super) fn trusting(pem: &[u8]) -> Result<ClientConfig> {
    let invalid = || Error::Invalid("the CA bundle holds no valid PEM certificate".to_owned());
    let lines: Vec<String> =
        text::decode(pem).ok_or_else(invalid)?.lines().map(|line| format!("{}\n", text::trim(line))).collect();
    let given: Vec<_> =
        CertificateDer::pem_slice_iter(lines.concat().as_bytes()).collect::<Result<_, _>>().map_err(|_| invalid())?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(given.iter().cloned());
    let provider = Arc::new(provider());
    let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone())
        .build()
        .map_err(|_| invalid())?;
    let verifier = Arc::new(Verifier { given, chains });
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions of TLS");
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

/// Whether TLS itself ended a connection attempt, which another attempt would not change.
pub(super) fn is_refusal(error: &(dyn std::error::Error + 'static)) -> bool {
    match error.downcast_ref::<std::io::Error>().and_then(|error| error.get_ref()) {
        Some(inner) => is_refusal(inner),
        None => error.is::<rustls::Error>() || error.source().is_some_and(is_refusal),
    }
}

/// Also accepts a server that presents one of the given certificates itself. `openssl req -x509` marks
/// its certificates as authorities, and leaves out the host name unless it is asked to add one.
#[derive(Debug)]
struct Verifier {
    given: Vec<CertificateDer<'static>>,
    chains: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let mut verdict = self.chains.verify_server_cert(certificate, intermediates, name, ocsp, now).map(drop);
        if self.given.contains(certificate) {
            // webpki reports this only after it has checked the period of validity.
            if let Err(rustls::Error::InvalidCertificate(CertificateError::Other(other))) = &verdict
                && other.0.downcast_ref() == Some(&webpki::Error::CaUsedAsEndEntity)
            {
                verdict = verify_server_name(&ParsedCertificate::try_from(certificate)?, name);
            }
            if let Err(rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext {
                presented, ..
            })) = &verdict
                && presented.is_empty()
            {
                verdict = Ok(());
            }
        }
        verdict.map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}
