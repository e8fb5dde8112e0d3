//! The certificate authority.

use std::time::{Duration, SystemTime};

use ballast_rpc::tls::{Credentials, Files, Mode, Role, TlsError};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SignatureAlgorithm, SubjectPublicKeyInfo,
};
use rustls::SignatureScheme;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::sign::Signer;

const AUTHORITY_LIFETIME: Duration = Duration::from_secs(20 * 365 * 86_400);
/// Certificates are backdated by this much, for nodes whose clocks are behind.
const CLOCK_SKEW: Duration = Duration::from_secs(86_400);
const END: &str = "-----END CERTIFICATE-----";

/// An authority that cannot sign.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// The key is missing or of an unsupported kind.
    #[error("tls.key must be an unencrypted RSA, ECDSA P-256, ECDSA P-384 or Ed25519 key in PEM form")]
    Key,
    /// The certificate cannot be parsed, or signing failed.
    #[error("cannot sign with tls.crt: {0}")]
    Certificate(#[from] rcgen::Error),
    /// A test certificate was rejected.
    #[error("a certificate signed with tls.key does not verify against tls.crt: {0}")]
    Unverifiable(#[from] TlsError),
}

/// A certificate and its private key, both PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyedCertificate {
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

/// A CA certificate with its key.
pub struct Authority {
    certificate: String,
    issuer: Issuer<'static, Key>,
}

impl Authority {
    /// Creates a self-signed CA.
    pub fn generate() -> Result<KeyedCertificate, AuthorityError> {
        let key = generate_key()?;
        // The name is unique so that two generations can share a trust bundle.
        let id: String = key.der_bytes().iter().rev().take(6).map(|byte| format!("{byte:02x}")).collect();
        let mut params = parameters(&format!("Ballast CA {id}"), Vec::new(), AUTHORITY_LIFETIME)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        Ok(KeyedCertificate { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
    }

    /// Loads a CA and checks that its signatures verify. Of a chain, only the first certificate is trusted.
    pub fn load(ca: &KeyedCertificate) -> Result<Self, AuthorityError> {
        let first = ca.certificate.split_inclusive(END).next().unwrap_or_default();
        let certificate = format!("{}\n", first.trim());
        let authority = Self { issuer: Issuer::from_ca_cert_pem(&certificate, Key::parse(&ca.key)?)?, certificate };
        let KeyedCertificate { certificate, key } = authority.issue(Role::Pool, None, CLOCK_SKEW)?;
        let files = Files { authorities: authority.certificate.clone(), certificate, key, mode: Mode::Required };
        Credentials::new(&files)?.verify()?;
        Ok(authority)
    }

    /// The CA certificate in PEM form.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Issues a certificate with a new key. A target's certificate also names its volume.
    pub fn issue(
        &self,
        role: Role,
        volume: Option<ballast_api::VolumeId>,
        lifetime: Duration,
    ) -> Result<KeyedCertificate, AuthorityError> {
        self.issue_for_group(role, volume.as_slice(), lifetime)
    }

    pub(super) fn issue_for_group(
        &self,
        role: Role,
        volumes: &[ballast_api::VolumeId],
        lifetime: Duration,
    ) -> Result<KeyedCertificate, AuthorityError> {
        let names = [role.dns_name().to_owned()].into_iter().chain(volumes.iter().map(Role::volume_name));
        let mut params = parameters(role.dns_name(), names.collect(), lifetime)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
        let key = generate_key()?;
        Ok(KeyedCertificate { certificate: params.signed_by(&key, &self.issuer)?.pem(), key: key.serialize_pem() })
    }
}

fn parameters(subject: &str, names: Vec<String>, lifetime: Duration) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, subject);
    params.not_before = (SystemTime::now() - CLOCK_SKEW).into();
    params.not_after = (SystemTime::now() + lifetime).into();
    Ok(params)
}

/// A signing key in any encoding that cert-manager writes. rcgen's own type reads only PKCS #8.
struct Key {
    signer: Box<dyn Signer>,
    algorithm: &'static SignatureAlgorithm,
    public: SubjectPublicKeyInfo,
}

impl Key {
    fn parse(pem: &str) -> Result<Self, AuthorityError> {
        let der = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| AuthorityError::Key)?;
        let key = rustls::crypto::ring::sign::any_supported_type(&der).map_err(|_| AuthorityError::Key)?;
        let public = SubjectPublicKeyInfo::from_der(&key.public_key().ok_or(AuthorityError::Key)?)?;
        let schemes = [
            (SignatureScheme::ECDSA_NISTP256_SHA256, &rcgen::PKCS_ECDSA_P256_SHA256),
            (SignatureScheme::ECDSA_NISTP384_SHA384, &rcgen::PKCS_ECDSA_P384_SHA384),
            (SignatureScheme::ED25519, &rcgen::PKCS_ED25519),
            (SignatureScheme::RSA_PKCS1_SHA256, &rcgen::PKCS_RSA_SHA256),
        ];
        let found =
            schemes.into_iter().find_map(|(scheme, algorithm)| Some((key.choose_scheme(&[scheme])?, algorithm)));
        let (signer, algorithm) = found.ok_or(AuthorityError::Key)?;
        Ok(Self { signer, algorithm, public })
    }
}

impl PublicKeyData for Key {
    fn der_bytes(&self) -> &[u8] {
        self.public.der_bytes()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

impl rcgen::SigningKey for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.signer.sign(message).map_err(|_| rcgen::Error::RemoteKeyError)
    }
}

/// Every poll makes a handshake, and rcgen's default of P-384 takes far more CPU time for one.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ca_is_refused_with_a_foreign_or_malformed_key() {
        let (ca, other) = (Authority::generate().unwrap(), Authority::generate().unwrap());
        let chain = KeyedCertificate { certificate: ca.certificate.clone() + &other.certificate, key: ca.key.clone() };
        assert_eq!(Authority::load(&chain).unwrap().certificate(), ca.certificate);
        let foreign = KeyedCertificate { key: other.key, ..ca.clone() };
        assert!(matches!(Authority::load(&foreign), Err(AuthorityError::Unverifiable(_))));
        let malformed = KeyedCertificate { key: String::from("key"), ..ca.clone() };
        assert!(matches!(Authority::load(&malformed), Err(AuthorityError::Key)));
        let empty = KeyedCertificate { certificate: String::new(), ..ca };
        assert!(matches!(Authority::load(&empty), Err(AuthorityError::Certificate(_))));
    }
}
