//! Authorization. A certificate states its holder's role as a DNS name.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use tonic::{Request, Status};

/// The role that a certificate grants to a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The operator, the CSI controller or an administrator.
    Control,
    /// A pool.
    Pool,
    /// A target.
    Target,
}

impl Role {
    /// The DNS name in the certificates of this role.
    pub const fn dns_name(self) -> &'static str {
        match self {
            Self::Control => "control.ballast.internal",
            Self::Pool => "pool.ballast.internal",
            Self::Target => "target.ballast.internal",
        }
    }

    /// The additional DNS name that lets a target open the volume with this ID.
    pub fn volume_name(volume: &impl ToString) -> String {
        format!("{}.{}", volume.to_string(), Self::Target.dns_name())
    }
}

/// The other end of a connection.
#[derive(Clone, Debug)]
pub struct Caller(Identity);

#[derive(Clone, Debug)]
enum Identity {
    /// Connected over a Unix socket.
    Local,
    Plaintext,
    /// The DNS names of a verified certificate. Wildcards grant nothing.
    Certified(Arc<[String]>),
}

impl Caller {
    pub(crate) const LOCAL: Self = Self(Identity::Local);
    pub(super) const PLAINTEXT: Self = Self(Identity::Plaintext);

    pub(super) fn certified(certificate: Option<&CertificateDer<'_>>) -> Self {
        let parsed = certificate.and_then(|der| webpki::EndEntityCert::try_from(der).ok());
        let names = parsed.iter().flat_map(|certificate| certificate.valid_dns_names());
        Self(Identity::Certified(names.map(str::to_ascii_lowercase).collect()))
    }

    /// The sender of a request. [`crate::Listener`] marks every request that arrives over TCP.
    pub fn of<T>(request: &Request<T>) -> Self {
        request.extensions().get::<Self>().cloned().unwrap_or(Self(Identity::Local))
    }

    /// Fails unless the caller has this role.
    pub fn require(&self, role: Role) -> Result<(), Status> {
        self.require_name(role.dns_name())
    }

    /// Fails unless the caller is a target of the volume with this ID.
    pub fn require_target_of(&self, volume: &impl ToString) -> Result<(), Status> {
        self.require_name(&Role::volume_name(volume))
    }

    fn require_name(&self, name: &str) -> Result<(), Status> {
        match &self.0 {
            Identity::Plaintext if super::is_required() => {
                Err(Status::unauthenticated("a TLS client certificate is required; see --tls-dir"))
            }
            Identity::Certified(names) if !names.iter().any(|held| held == name) => {
                Err(Status::permission_denied(format!("this call needs a certificate for {name}")))
            }
            Identity::Local | Identity::Plaintext | Identity::Certified(_) => Ok(()),
        }
    }
}

/// An interceptor that admits callers with any of these roles, before a message is decoded.
pub fn only(roles: &'static [Role]) -> impl Fn(Request<()>) -> Result<Request<()>, Status> + Clone {
    move |request| {
        let caller = Caller::of(&request);
        let verdict = roles.iter().map(|role| caller.require(*role)).reduce(Result::or);
        verdict.unwrap_or_else(|| Err(Status::permission_denied("no role may make this call"))).map(|()| request)
    }
}
