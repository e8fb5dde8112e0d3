//! `ballast nfs-server`

use ballast_share::server::{self, EXIT_VOLUME_FAILED, Options};

use crate::cli::NfsServerArgs;
use crate::commands::StopSignals;

pub(super) fn run(args: NfsServerArgs) -> anyhow::Result<()> {
    // One thread, so that no response is forwarded after the volume's failure has been seen.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(serve(args));
    // A thread that is blocked on a dead disk must not delay the exit.
    runtime.shutdown_background();
    if let Some(error @ server::Error::Volume(_)) = result.as_ref().err().and_then(|error| error.downcast_ref()) {
        tracing::error!("{error}");
        std::process::exit(EXIT_VOLUME_FAILED.into());
    }
    result
}

async fn serve(args: NfsServerArgs) -> anyhow::Result<()> {
    let mut signals = StopSignals::new()?;
    let volumes = kube::Api::namespaced(ballast_kubeutil::connect().await?, &args.namespace);
    tokio::select! {
        result = server::run(volumes, Options::new(args.volume, args.uid)) => match result? {},
        signal = signals.next() => tracing::info!(signal, "stopping"),
    }
    Ok(())
}
