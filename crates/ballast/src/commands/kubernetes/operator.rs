//! `ballast operator`: the controllers, while this process holds the Lease.

use std::sync::Arc;
use std::time::Duration;

use ballast_backup_k8s::services::Network;
use ballast_kubeutil::Stop;
use ballast_kubeutil::lease::LeaseOptions;
use ballast_metrics::cluster;
use ballast_operator::options::{FailoverOptions, StorageNetworkOptions, TlsOptions, Wanted};
use ballast_operator::{Features, Grpc, NodeHeartbeats, Options};
use tokio::runtime::Builder;
use tokio::task::JoinSet;

use super::run_as_leader;
use crate::cli::{MetricsArg, OperatorArgs, TlsArgs};
use crate::commands::exporter;

/// As for a main thread. Kubernetes' types are large.
const STACK_BYTES: usize = 8 << 20;

pub(super) async fn run(args: OperatorArgs) -> anyhow::Result<()> {
    let report = serve_metrics(args.metrics, &args.namespace);
    let mut features = Features::default();
    features.tls = tls_options(args.tls)?;
    if let Some(subnet) = args.storage_network {
        let Some(tls) = features.tls.as_mut().filter(|tls| tls.wanted != Wanted::Off) else {
            anyhow::bail!("--storage-network needs mutual TLS; pass --tls=true");
        };
        tls.wanted = Wanted::On;
        features.storage_network = Some(StorageNetworkOptions::new(subnet, args.storage_network_port));
    }
    features.sparse_keep_free_percent = args.sparse_keep_free_percent;
    features.rebalance = args.rebalance;
    features.ephemeral_nodes = Some(wanted(&args.ephemeral_nodes));
    features.idle_target_timeout = Some(Duration::from_secs(args.idle_target_timeout)).filter(|time| !time.is_zero());
    features.shares = args.nfs_servers;
    features.over_provisioning_percent = args.over_provisioning_percent;
    let (heartbeats, mut watch) = (NodeHeartbeats::default(), JoinSet::new());
    if wanted(&args.pod_failover) != Wanted::Off {
        let failover = features.pod_failover.insert(FailoverOptions::default());
        (failover.wanted, failover.grace) = (wanted(&args.pod_failover), Duration::from_secs(args.pod_failover_grace));
        watch.spawn(heartbeats.watch(ballast_kubeutil::connect().await?));
    }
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
    let controllers = move |stop: Stop| async move {
        let client = ballast_kubeutil::connect().await?;
        let _watches = report(&client);
        let backups = ballast_backup_k8s::run(client.clone(), backup_options(&options), Arc::new(Network));
        let stop = Box::pin(stop.requested());
        let storage =
            ballast_operator::run_with_heartbeats(client, options, features, Arc::new(Grpc), heartbeats, stop);
        tokio::select! {
            result = storage => Ok(result?),
            () = backups => anyhow::bail!("the backup controllers have stopped"),
        }
    };
    // The controllers have their own thread and connections, so that a backlog cannot delay the Lease's renewal.
    let runtime = Builder::new_multi_thread().worker_threads(1).thread_stack_size(STACK_BYTES).enable_all().build()?;
    let result = run_as_leader(&lease, async |_, stop| {
        // Dropping the set stops the controllers.
        let mut task = JoinSet::new();
        task.spawn_on(controllers(stop), runtime.handle());
        task.join_all().await.into_iter().collect()
    })
    .await;
    runtime.shutdown_background();
    result
}

fn backup_options(operator: &Options) -> ballast_backup_k8s::Options {
    let mut options = ballast_backup_k8s::Options::new(&operator.namespace, &operator.image);
    options.image_pull_policy.clone_from(&operator.image_pull_policy);
    options.service_account.clone_from(&operator.service_account);
    options.identity.clone_from(&operator.identity);
    options
}

fn wanted(when: &str) -> Wanted {
    match when {
        "true" => Wanted::On,
        "false" => Wanted::Off,
        _ => Wanted::Auto,
    }
}

/// Serves an operator's metrics. Call the result on becoming the leader, and keep the watches that it returns.
fn serve_metrics(arg: MetricsArg, namespace: &str) -> impl FnOnce(&kube::Client) -> Option<JoinSet<()>> + use<> {
    let exporter = exporter::start("operator", arg).map(|exporter| (exporter.leadership(), exporter));
    let namespace = namespace.to_owned();
    move |client| {
        let (leadership, exporter) = exporter?;
        leadership.acquired();
        Some(cluster::watch(&exporter, client, &namespace))
    }
}

fn tls_options(args: TlsArgs) -> anyhow::Result<Option<TlsOptions>> {
    anyhow::ensure!(
        args.tls_lifetime >= 4 * args.tls_propagation,
        "--tls-lifetime must be at least four times --tls-propagation"
    );
    let Some(when) = &args.tls else { return Ok(None) };
    let mut options = TlsOptions::default();
    options.wanted = wanted(when);
    options.ca_secret = args.tls_ca_secret.filter(|name| !name.is_empty());
    options.lifetime = Duration::from_secs(args.tls_lifetime);
    options.propagation = Duration::from_secs(args.tls_propagation);
    Ok(Some(options))
}
