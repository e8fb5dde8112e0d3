//! The identity of this binary.

use std::sync::LazyLock;

use ballast_api::build::Build;

pub(crate) const BUILD: Build = Build::new(env!("BUILD_COMMIT"), ballast_pool::FORMAT_VERSION);

/// What `--version` prints after the program's name.
pub(crate) fn text() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        if cfg!(feature = "kubernetes") { BUILD.to_string() } else { format!("{BUILD}, without Kubernetes") }
    });
    &TEXT
}
