//! Reconciles the TLS Secrets with [`super::plan`], and installs the operator's own credentials.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ballast_api::k8s::CStorVolume;
use ballast_rpc::tls::{Credentials, Mode};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Secret;
use kube::api::ListParams;
use kube::runtime::reflector::{self, Store};
use kube::{Api, Client, ResourceExt as _};

use super::authority::Authority;
use super::plan::{self, Issued, Policy};
use super::secrets::{self, Holder, Leaf};
use crate::api;
use crate::cache::{PAGE_SIZE, Packed};
use crate::error::Error;
use crate::host_ports;
use crate::ids::volume_id;
use crate::objects::MANAGED;
use crate::options::Options;
use crate::options::{TlsOptions, Wanted};

const INTERVAL: Duration = Duration::from_secs(15);
/// Each sync reads every volume's Secret, so many volumes lengthen the interval.
const INTERVAL_PER_VOLUME: Duration = Duration::from_millis(50);
const RETRY: Duration = Duration::from_secs(2);
/// How often the cache is searched for new workers. A promotion waits for its certificate.
const WORKER_POLL: Duration = Duration::from_secs(1);

struct State {
    authority: Arc<Authority>,
    policy: Policy,
}

/// Issues and renews certificates, and migrates the cluster between TLS modes.
pub(crate) struct CertificateManager {
    secrets: Api<Secret>,
    options: Options,
    tls: TlsOptions,
    volumes: Store<CStorVolume>,
    deployments: Store<Packed<Deployment>>,
    state: Mutex<Option<Arc<State>>>,
}

fn failed(what: &str, error: impl std::fmt::Display) -> Error {
    Error::NotYet(format!("{what}: {error}"))
}

impl CertificateManager {
    pub(crate) fn new(
        client: &Client,
        (options, tls): (Options, TlsOptions),
        volumes: Store<CStorVolume>,
        deployments: Store<Packed<Deployment>>,
    ) -> Self {
        let secrets = api::namespaced(client, &options.namespace);
        Self { secrets, options, tls, volumes, deployments, state: Mutex::default() }
    }

    /// Returns once the mode is known. Before that, the operator must not create or call any pod.
    pub(crate) async fn start(&self) {
        while let Err(error) = self.sync().await {
            let rollout = secrets::rollout(self.deployments.state().iter().map(|packed| packed.unpack()));
            // An install with its own RBAC rules keeps working after an upgrade.
            let plaintext = rollout.with == 0
                && (self.tls.wanted == Wanted::Off || self.tls.wanted == Wanted::Auto && rollout.without > 0);
            tracing::error!(%error, "cannot set up mutual TLS");
            if plaintext && error.rejection().is_some() {
                return;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Renews certificates and advances a migration. Never returns.
    pub(crate) async fn run(&self) {
        let mut seen = HashSet::new();
        loop {
            let scaled = INTERVAL_PER_VOLUME.saturating_mul(u32::try_from(self.volumes.len()).unwrap_or(u32::MAX));
            // Several syncs must fall between a certificate's renewal time and its expiry.
            let interval = scaled.min(self.tls.lifetime / 50).max(INTERVAL);
            _ = tokio::time::timeout(interval, self.serve_workers(&mut seen)).await;
            if let Err(error) = self.sync().await {
                tracing::error!(%error, "certificates are not being renewed");
            }
        }
    }

    /// Issues the certificates of new and changed workers until it is dropped. The next sync retries a failure.
    async fn serve_workers(&self, seen: &mut HashSet<String>) {
        loop {
            tokio::time::sleep(WORKER_POLL).await;
            let Some(state) = self.enabled() else { continue };
            for holder in self.changed_workers(seen) {
                let issue = async {
                    let current = self.secrets.get_opt(&holder.secret).await?;
                    self.write(&holder, current.as_ref(), &state).await
                };
                if let Err(error) = issue.await {
                    tracing::warn!(secret = holder.secret, %error, "cannot issue a worker's certificate");
                }
            }
        }
    }

    /// Decodes only the Deployments whose resource versions are not in `seen`, and updates that.
    fn changed_workers(&self, seen: &mut HashSet<String>) -> Vec<Holder> {
        let before = std::mem::take(seen);
        let mut changed = Vec::new();
        for packed in self.deployments.state() {
            let version = reflector::Lookup::resource_version(&*packed).unwrap_or_default().into_owned();
            if !before.contains(&version) {
                changed.extend(Holder::worker(&packed.unpack()));
            }
            seen.insert(version);
        }
        changed
    }

    /// Whether a pool that starts now refuses callers without a certificate.
    pub(crate) fn is_required(&self) -> bool {
        self.state().is_some_and(|state| state.policy.mode == Mode::Required)
    }

    /// The settings in effect. TLS stays on until the last pool has left the host network.
    fn effective(&self) -> TlsOptions {
        let is_held = self.tls.wanted == Wanted::Off
            && self.deployments.state().iter().any(|packed| host_ports::recorded(&packed.unpack()).is_some());
        TlsOptions { wanted: if is_held { Wanted::On } else { self.tls.wanted }, ..self.tls.clone() }
    }

    /// Adds credentials to a pool's Deployment, unless TLS is off.
    pub(crate) fn secure_pool(&self, deployment: &mut Deployment) {
        if self.enabled().is_some() {
            secrets::mount(deployment, &Holder::pools());
        }
    }

    /// Adds credentials to a target's Deployment, unless TLS is off.
    pub(crate) fn secure_target(&self, deployment: &mut Deployment, volume: &CStorVolume) -> Result<(), Error> {
        if self.enabled().is_some() {
            secrets::mount(deployment, &Holder::target(volume, volume_id(volume)?));
        }
        Ok(())
    }

    /// Issues a target's certificate now, so that its pod need not wait for the next interval.
    pub(crate) async fn issue_for(&self, volume: &CStorVolume) -> Result<(), Error> {
        let Some(state) = self.enabled() else { return Ok(()) };
        let holder = Holder::target(volume, volume_id(volume)?);
        let current = self.secrets.get_opt(&holder.secret).await?;
        let authority = state.authority.certificate();
        if current.as_ref().and_then(|secret| Leaf::read(secret, &holder, authority)).is_none() {
            self.write(&holder, current.as_ref(), &state).await?;
        }
        Ok(())
    }

    fn state(&self) -> Option<Arc<State>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn enabled(&self) -> Option<Arc<State>> {
        self.state().filter(|state| state.policy.mode != Mode::Off)
    }

    /// The operator's Secrets, by name.
    async fn list(&self) -> Result<HashMap<String, Packed<Secret>>, Error> {
        let (mut all, mut request) = (HashMap::new(), ListParams::default().labels(MANAGED).limit(PAGE_SIZE));
        let mut pack = Packed::packer();
        loop {
            let page = self.secrets.list(&request).await?;
            for mut secret in page.items {
                secret.metadata.managed_fields = None;
                all.insert(secret.name_any(), pack(secret));
            }
            request.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if request.continue_token.is_none() {
                return Ok(all);
            }
        }
    }

    async fn sync(&self) -> Result<(), Error> {
        let stored = self.list().await?;
        let secret_of = |holder: &Holder| stored.get(&holder.secret).map(Packed::unpack);
        let (control, pools) = (Holder::control(), Holder::pools());
        let authority = match (self.authority(&stored).await, self.state()) {
            (Ok(authority), _) => Arc::new(authority),
            (Err(error), Some(state)) => {
                tracing::error!(%error, "signing with the previous CA");
                state.authority.clone()
            }
            (Err(error), None) => return Err(error),
        };
        let volumes = self.volumes.state();
        // An applied copy of a CStorVolume is not formed, and must not replace the certificate of its orphan's target.
        let is_formed = |volume: &CStorVolume| volume.status.as_ref().is_some_and(|status| status.formed);
        let live = volumes.iter().filter(|volume| volume.metadata.deletion_timestamp.is_none() && is_formed(volume));
        let targets = live.filter_map(|volume| Some(Holder::target(volume, volume_id(volume).ok()?)));
        let mut targets: Vec<Holder> = targets.collect();
        let deployments = self.deployments.state();
        // Decoding is the main cost, so one pass also finds the workers.
        let rollout = secrets::rollout(
            deployments.iter().map(|packed| packed.unpack()).inspect(|found| targets.extend(Holder::worker(found))),
        );
        let read = |holder: &Holder| Leaf::read(&*secret_of(holder)?, holder, authority.certificate());
        let issued: Vec<Issued> =
            targets.iter().chain([&pools, &control]).filter_map(read).map(|leaf| leaf.issued).collect();
        let old = [&control, &pools].into_iter().find_map(|holder| secrets::policy(&*secret_of(holder)?));
        let policy =
            plan::next(old.as_ref(), authority.certificate(), (rollout, &issued), &self.effective(), Timestamp::now());
        let state = Arc::new(State { authority, policy });

        // The control Secret records the policy, so it is written last.
        for holder in [&pools].into_iter().chain(&targets) {
            // Checking an unchanged Secret never waits, and there may be thousands.
            tokio::task::coop::consume_budget().await;
            let current = secret_of(holder);
            if current.is_some() || state.policy.mode != Mode::Off {
                match self.write(holder, current.as_deref(), &state).await {
                    // A quota must not stop the renewal of the Secrets that exist.
                    Err(error) if current.is_none() && !holder.volumes.is_empty() => {
                        tracing::warn!(secret = holder.secret, %error, "cannot create a target's certificate");
                    }
                    result => drop(result?),
                }
            }
        }
        let own = self.write(&control, secret_of(&control).as_deref(), &state).await?;
        let credentials =
            Credentials::new(&own.files(&state.policy)).map_err(|error| failed(&control.secret, error))?;
        ballast_rpc::tls::install(credentials);
        if self.state().is_none_or(|before| before.policy != state.policy) {
            tracing::info!(mode = %state.policy.mode, "mutual TLS policy");
        }
        *self.state.lock().unwrap_or_else(PoisonError::into_inner) = Some(state);
        Ok(())
    }

    async fn authority(&self, stored: &HashMap<String, Packed<Secret>>) -> Result<Authority, Error> {
        let name = self.tls.ca_secret.as_deref().unwrap_or(secrets::OWN_CA);
        let what = format!("the CA Secret {name}");
        if self.tls.ca_secret.is_none() && !stored.contains_key(name) {
            let ca = Authority::generate().map_err(|error| failed(&what, error))?;
            api::create(&self.secrets, &secrets::authority(&self.options, &ca)).await?;
        }
        let secret = self.secrets.get_opt(name).await?.ok_or_else(|| failed(&what, "it does not exist"))?;
        let pair = secrets::pair(&secret).ok_or_else(|| failed(&what, "it needs the keys tls.crt and tls.key"))?;
        Authority::load(&pair).map_err(|error| failed(&what, error))
    }

    /// Brings one Secret up to date, with a new certificate if one is due.
    async fn write(&self, holder: &Holder, current: Option<&Secret>, state: &State) -> Result<Leaf, Error> {
        let (now, authority) = (Timestamp::now(), state.authority.certificate());
        let kept = current.and_then(|secret| Leaf::read(secret, holder, authority));
        let leaf = match kept.filter(|leaf| !plan::is_due(leaf.issued, &state.policy, &self.tls, now)) {
            Some(leaf) => leaf,
            None => {
                let pair = state.authority.issue_for_group(holder.role, &holder.volumes, self.tls.lifetime);
                let issued = Issued { at: now, lifetime: self.tls.lifetime, by_current: true };
                Leaf::new(pair.map_err(|error| failed(&holder.secret, error))?, issued, authority)
            }
        };
        let wanted = secrets::credentials(&self.options, holder, &leaf, &state.policy);
        // The digest of the last write does not reveal an edit by another client.
        api::ensure(&self.secrets, &wanted, current.filter(|current| current.data == wanted.data)).await?;
        Ok(leaf)
    }
}
