//! Where the temporary keys of a cloud role come from.

use std::fmt;
use std::path::PathBuf;

use ballast_input::text;

use crate::error::{Error, Result};

const ECS_AGENT: &str = "http://169.254.170.2";
const INSTANCE_METADATA: &str = "http://169.254.169.254";

/// A source of temporary keys, which are renewed before they expire.
#[derive(Clone)]
pub struct CloudRole(pub(crate) Identity);

#[derive(Clone)]
pub(crate) enum Identity {
    Aws(Issuer),
    /// The metadata server serves GKE's workload identity, or else the machine's service account.
    Google {
        metadata_host: String,
    },
    Azure(AzureIdentity),
}

/// A workload identity, and the storage account that it may use.
#[derive(Clone)]
pub(crate) struct AzureIdentity {
    pub(crate) account: String,
    pub(crate) client: String,
    pub(crate) tenant: String,
    pub(crate) token_file: String,
    pub(crate) authority: String,
}

/// A source of S3 keys.
#[derive(Clone)]
pub(crate) enum Issuer {
    /// The default endpoint is the STS of the bucket's region.
    WebIdentity {
        endpoint: Option<String>,
        arn: String,
        session: String,
        token_file: PathBuf,
    },
    Container {
        url: String,
        token_file: Option<PathBuf>,
        token: Option<String>,
    },
    Instance {
        endpoint: String,
    },
}

impl CloudRole {
    /// Selects web identity, container credentials or else the instance profile, by the variables that the AWS SDKs
    /// use. It sends no request. If the selected source fails later, no other is tried: that would be another role.
    pub fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Result<Self> {
        let get =
            |name: &str| variable(name).map(|value| text::trim(&value).to_owned()).filter(|value| !value.is_empty());
        let invalid = |why: &str| Err(Error::Invalid(format!("no cloud role: {why}")));
        match (get("AWS_ROLE_ARN"), get("AWS_WEB_IDENTITY_TOKEN_FILE")) {
            (Some(arn), Some(file)) => {
                let session = get("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| String::from("ballast"));
                let endpoint = get("AWS_ENDPOINT_URL_STS");
                return Ok(Self(Identity::Aws(Issuer::WebIdentity {
                    endpoint,
                    arn,
                    session,
                    token_file: file.into(),
                })));
            }
            (None, None) => {}
            _ => return invalid("set both AWS_ROLE_ARN and AWS_WEB_IDENTITY_TOKEN_FILE, or neither"),
        }
        let relative = get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
        let relative = relative.map(|path| format!("{ECS_AGENT}/{}", path.trim_start_matches('/')));
        if let Some(url) = relative.or_else(|| get("AWS_CONTAINER_CREDENTIALS_FULL_URI")) {
            let token_file = get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE").map(PathBuf::from);
            return Ok(Self(Identity::Aws(Issuer::Container {
                url,
                token_file,
                token: get("AWS_CONTAINER_AUTHORIZATION_TOKEN"),
            })));
        }
        if get("AWS_EC2_METADATA_DISABLED").is_some_and(|value| text::flag(&value) != Some(false)) {
            return invalid("no variable selects one, and AWS_EC2_METADATA_DISABLED is set");
        }
        let endpoint = get("AWS_EC2_METADATA_SERVICE_ENDPOINT").unwrap_or_else(|| INSTANCE_METADATA.to_owned());
        Ok(Self(Identity::Aws(Issuer::Instance { endpoint })))
    }
}

impl Issuer {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::WebIdentity { .. } => "web identity",
            Self::Container { .. } => "container credentials",
            Self::Instance { .. } => "instance profile",
        }
    }
}

impl fmt::Debug for CloudRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match &self.0 {
            Identity::Aws(issuer) => issuer.name(),
            Identity::Google { .. } | Identity::Azure(_) => "workload identity",
        };
        f.debug_tuple("CloudRole").field(&name).finish()
    }
}
