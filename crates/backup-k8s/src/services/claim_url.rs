//! `pvc://CLAIM[/DIRECTORY]`

use ballast_backup::{Error, Location};
use ballast_input::text;

/// Where a Job mounts the whole PVC. The kubelet would create a `subPath` as root.
pub(crate) const MOUNT: &str = "/mnt/repository";

pub(crate) struct ClaimUrl<'a> {
    pub(crate) claim: &'a str,
    directory: &'a str,
}

impl<'a> ClaimUrl<'a> {
    /// `None` for any other scheme. Nothing is percent-decoded.
    pub(crate) fn parse(url: &'a str) -> Result<Option<Self>, Error> {
        let Some(rest) = text::trim(url).strip_prefix("pvc://") else { return Ok(None) };
        let invalid = |why: &str| Err(Error::Invalid(format!("invalid pvc://CLAIM[/DIRECTORY]: {why}")));
        let rest = rest.trim_end_matches('/');
        let (claim, directory) = rest.split_once('/').unwrap_or((rest, ""));
        let is_label = |label: &str| {
            !label.is_empty()
                && label.trim_matches('-') == label
                && label.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        };
        if claim.len() > 253 || !claim.split('.').all(is_label) {
            return invalid("CLAIM must be the name of a PVC");
        }
        let is_name = |part: &str| !matches!(text::trim(part), "" | "." | "..") && part.len() <= 255;
        if directory.contains(char::is_control) || !directory.split_terminator('/').all(is_name) {
            return invalid("DIRECTORY must have no control characters, and no empty, overlong, '.' or '..' parts");
        }
        Ok(Some(Self { claim, directory }))
    }

    /// The repository as a Job sees it.
    pub(super) fn location(&self) -> Result<Location, Error> {
        Location::parse(&format!("{MOUNT}/{}/", self.directory))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_stays_inside_its_claim() {
        let path = |url| ClaimUrl::parse(url).unwrap().unwrap().location().unwrap().to_string();
        assert_eq!(path("pvc://nfs"), MOUNT);
        assert_eq!(path("pvc://nfs.1/a b/%2e%2e/\n"), format!("{MOUNT}/a b/%2e%2e"));
        for rest in ["", "/a", "..", "NFS", "a?b", "a/..", "a/.. ", "a/b/../c", "a//b", "a/./b", "a/b\0c"] {
            assert!(ClaimUrl::parse(&format!("pvc://{rest}")).is_err(), "{rest}");
        }
        assert!(ClaimUrl::parse("s3://bucket").unwrap().is_none());
    }
}
