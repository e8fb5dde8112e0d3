//! Chooses a cluster as kubectl does.

use std::time::Duration;

use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};

use crate::args::Options;
use crate::error::Error;

/// A client, and the name of its context.
pub(crate) async fn connect(options: &Options) -> Result<(Client, String), Error> {
    let read = options.kubeconfig.as_ref().map_or_else(Kubeconfig::read, Kubeconfig::read_from);
    let chosen = options.kubeconfig.is_some() || options.context.is_some() || std::env::var_os("KUBECONFIG").is_some();
    let (mut config, context) = match read {
        Ok(file) => {
            let context = options.context.clone().or_else(|| file.current_context.clone());
            let wanted = KubeConfigOptions { context: context.clone(), ..KubeConfigOptions::default() };
            (Config::from_custom_kubeconfig(file, &wanted).await.map_err(unusable)?, context.unwrap_or_default())
        }
        // A cluster that the user chose is never replaced by the one that this pod runs in.
        Err(error) if chosen => return Err(unusable(error)),
        Err(error) => (Config::incluster().map_err(|_| unusable(error))?, String::from("in-cluster")),
    };
    config.connect_timeout = Some(Duration::from_secs(options.request_timeout));
    Ok((Client::try_from(config).map_err(unusable)?, context))
}

fn unusable(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Kubeconfig(Box::new(error))
}
