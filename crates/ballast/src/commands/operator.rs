//! `ballast operator`: the controllers, while this process holds the Lease.

use std::sync::Arc;
use std::time::Duration;

use ballast_kubeutil::lease::LeaseOptions;
use ballast_operator::tls::{TlsOptions, Wanted};
use ballast_operator::{Features, Grpc, Options};

use super::leading;
use crate::cli::OperatorArgs;

#[derive(Debug, clap::Args)]
pub(crate) struct TlsArgs {
    /// Manage certificates for mutual TLS. `auto` enables it in a new install and leaves an existing one as it is
    #[arg(long, value_name = "WHEN", value_parser = ["auto", "true", "false"])]
    tls: Option<String>,
    /// Sign with the CA in this Secret (tls.crt, tls.key) instead of creating one
    #[arg(long, value_name = "NAME", requires = "tls")]
    tls_ca_secret: Option<String>,
    /// Lifetime of a certificate; it is renewed after a third of that
    #[arg(long, value_name = "SECONDS", default_value_t = TlsOptions::default().lifetime.as_secs(),
        value_parser = clap::value_parser!(u64).range(60..=315_360_000))]
    tls_lifetime: u64,
    /// The longest that a kubelet takes to update a mounted Secret
    #[arg(long, value_name = "SECONDS", default_value_t = TlsOptions::default().propagation.as_secs(),
        value_parser = clap::value_parser!(u64).range(15..=86_400))]
    tls_propagation: u64,
}

impl TlsArgs {
    fn options(self) -> anyhow::Result<Option<TlsOptions>> {
        anyhow::ensure!(
            self.tls_lifetime >= 4 * self.tls_propagation,
            "--tls-lifetime must be at least four times --tls-propagation"
        );
        let mut options = TlsOptions::default();
        options.wanted = match self.tls.as_deref() {
            None => return Ok(None),
            Some("true") => Wanted::On,
            Some("false") => Wanted::Off,
            Some(_) => Wanted::Auto,
        };
        options.ca_secret = self.tls_ca_secret.filter(|name| !name.is_empty());
        options.lifetime = Duration::from_secs(self.tls_lifetime);
        options.propagation = Duration::from_secs(self.tls_propagation);
        Ok(Some(options))
    }
}

pub(super) async fn run(args: OperatorArgs) -> anyhow::Result<()> {
    let mut features = Features::default();
    features.tls = args.tls.options()?;
    features.sparse_keep_free_percent = args.sparse_keep_free_percent;
    let lease = LeaseOptions::new(&args.namespace, "ballast-operator", &args.identity);
    let options = Options {
        namespace: args.namespace,
        image: args.image,
        image_pull_policy: args.image_pull_policy,
        service_account: args.pool_service_account.filter(|name| !name.is_empty()),
        priority_class: args.priority_class.filter(|name| !name.is_empty()),
        sparse_dir: args.sparse_dir,
        replica_grace_period: Duration::from_secs(args.replica_grace_period),
        identity: args.identity,
    };
    leading(&lease, async |client, stop| {
        Ok(ballast_operator::run_with(client, options, features, Arc::new(Grpc), Box::pin(stop.requested())).await?)
    })
    .await
}
