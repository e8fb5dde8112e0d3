//! Finds the namespace that Ballast is installed in.

use std::collections::BTreeSet;

use super::fetch::{FetchError, Fetcher, Query};
use super::objects::Workload;
use super::{COMPONENT, PART_OF};

/// Where the documentation installs the chart.
const USUAL: &str = "openebs";

/// Ballast's namespace is not known.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LocateError {
    /// No operator exists.
    #[error("Ballast's operator was not found in this cluster; check the context, or pass --ballast-namespace")]
    NotInstalled,
    /// Several operators exist.
    #[error("Ballast is installed in several namespaces ({}); choose one with --ballast-namespace", .0.join(", "))]
    Ambiguous(Vec<String>),
    /// The user may not search for it.
    #[error("cannot search for Ballast's namespace; pass --ballast-namespace ({0})")]
    Forbidden(FetchError),
    /// The search failed.
    #[error(transparent)]
    Fetch(FetchError),
}

/// The namespace of the operator's Deployment.
pub async fn locate(fetcher: &Fetcher) -> Result<String, LocateError> {
    let query = Query::new("apps/v1", "deployments").labels(&format!("{PART_OF},{COMPONENT}=operator"));
    let operators: Vec<Workload> = match fetcher.list(query.clone()).await {
        Ok(operators) => operators,
        Err(error @ FetchError::Forbidden(_)) => {
            let usual = fetcher.list(query.within(USUAL)).await.ok();
            usual.filter(|found| !found.is_empty()).ok_or(LocateError::Forbidden(error))?
        }
        Err(error) => return Err(LocateError::Fetch(error)),
    };
    let mut found: BTreeSet<String> = operators.into_iter().filter_map(|found| found.metadata.namespace).collect();
    match found.len() {
        0 | 1 => found.pop_first().ok_or(LocateError::NotInstalled),
        _ => Err(LocateError::Ambiguous(found.into_iter().collect())),
    }
}

/// Whether `name` is an RFC 1123 label. Only such a name may be put into a request's path.
pub fn is_namespace_name(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&name.len()) && name.bytes().all(allowed) && !name.starts_with('-') && !name.ends_with('-')
}
