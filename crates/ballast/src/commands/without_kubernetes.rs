//! Takes the place of the `kubernetes` module in a build without that feature.

use crate::cli::KubernetesCommand;

pub(super) fn log_filter(_: &KubernetesCommand) -> &'static str {
    "warn"
}

pub(super) fn ignores_tls_dir(_: &KubernetesCommand) -> bool {
    true
}

pub(super) fn run(_: KubernetesCommand) -> anyhow::Result<()> {
    anyhow::bail!(
        "this build has no Kubernetes commands; `cargo build --release --package ballast` builds the complete \
         program as target/release/ballast"
    )
}
