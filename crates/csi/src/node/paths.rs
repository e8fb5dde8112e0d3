//! Confines mount points to the kubelet directory.
//!
//! Only that directory is shared with the host. A mount anywhere else would be invisible to the
//! kubelet, and the pod would write to the node's root disk.

use std::path::{Component, Path, PathBuf};

use super::error::{Fault, Result};

const MAX_PATH_BYTES: usize = 4095;

pub(super) struct KubeletDir(PathBuf);

impl KubeletDir {
    pub(super) fn open(path: &Path) -> std::io::Result<Self> {
        path.canonicalize().map(Self)
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the path as the mount table spells it. The path need not exist.
    pub(super) fn resolve(&self, field: &'static str, text: &str) -> Result<PathBuf> {
        if text.is_empty() {
            return Err(Fault::argument(field, "is required"));
        }
        if text.len() > MAX_PATH_BYTES || text.contains('\0') {
            return Err(Fault::argument(field, format!("must be at most {MAX_PATH_BYTES} bytes, without NUL")));
        }
        let outside = || Fault::argument(field, format!("{text} must be below the kubelet directory {:?}", self.0));
        let path = Path::new(text);
        if !path.is_absolute() || path.components().any(|part| part == Component::ParentDir) {
            return Err(outside());
        }
        let path: PathBuf = path.components().collect();
        // readlink, unlike stat, does not call into a file system that is mounted at the path.
        if path.read_link().is_ok() {
            return Err(Fault::argument(field, "must not be a symbolic link"));
        }
        path.ancestors()
            .skip(1)
            .find_map(|parent| Some(parent.canonicalize().ok()?.join(path.strip_prefix(parent).ok()?)))
            .filter(|resolved| resolved.starts_with(&self.0) && *resolved != self.0)
            .ok_or_else(outside)
    }
}
