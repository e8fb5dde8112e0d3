//! The operator's watches: what each cache keeps, its indexes, and which volumes a change wakes.

use std::collections::BTreeSet;
use std::convert::identity;
use std::sync::Arc;

use ballast_api::VolumeId;
use ballast_api::k8s::attachments::DRIVER;
use ballast_api::k8s::{BlockDevice, BlockDeviceClaim, CStorPool, CStorVolume, VolumeHistory, labels};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Node, PersistentVolume, Pod, PodSpec, PodStatus, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::ObjectMeta;
use kube::runtime::reflector::Store;
use kube::runtime::reflector::store::WriterDropped;
use kube::{Api, Client, ResourceExt as _};
use tokio::task::JoinSet;

use super::agenda::Agenda;
use crate::api::{MANAGER, Object, namespaced};
use crate::cache::{CachedReplica, Change, Index, Packed, ReplicaSummary, watch};
use crate::ids::volume_id;
use crate::objects::{MANAGED, ROUTED, SLICE_MANAGER};

pub(crate) struct Stores {
    pub(crate) pools: Store<CStorPool>,
    pub(crate) volumes: Store<CStorVolume>,
    pub(crate) replicas: Store<CachedReplica>,
    pub(crate) devices: Store<BlockDevice>,
    pub(crate) device_claims: Store<BlockDeviceClaim>,
    pub(crate) nodes: Store<Node>,
    pub(crate) persistent_volumes: Store<Packed<PersistentVolume>>,
    /// Never ready if the CRD is missing, so nothing waits for it.
    pub(crate) histories: Store<VolumeHistory>,
    // These hold only objects that the operator manages.
    pub(crate) deployments: Store<Packed<Deployment>>,
    pub(crate) services: Store<Packed<Service>>,
    pub(crate) config_maps: Store<Packed<ConfigMap>>,
    pub(crate) budgets: Store<PodDisruptionBudget>,
    /// Only optimisations depend on it, so nothing waits for it.
    target_pods: Store<Packed<Pod>>,
    /// Likewise.
    pub(crate) endpoint_slices: Store<Packed<EndpointSlice>>,
    indexes: Indexes,
    pub(crate) agenda: Arc<Agenda>,
}

#[derive(Clone)]
struct Indexes {
    volumes_by_id: Index<CStorVolume>,
    replicas_by_volume: Index<CachedReplica>,
    replicas_by_pool: Index<CachedReplica>,
    persistent_by_handle: Index<Packed<PersistentVolume>>,
    persistent_by_iqn: Index<Packed<PersistentVolume>>,
    persistent_by_claim: Index<Packed<PersistentVolume>>,
    pods_by_volume: Index<Packed<Pod>>,
    pods_by_node: Index<Packed<Pod>>,
}

impl Indexes {
    fn new(namespace: &str) -> Self {
        let own = Some(namespace);
        Self {
            volumes_by_id: Index::new(own, |volume| Some(volume_id(volume).ok()?.to_string())),
            replicas_by_volume: Index::new(own, |replica: &CachedReplica| Some(replica.summary.volume.clone())),
            replicas_by_pool: Index::new(own, |replica: &CachedReplica| Some(replica.summary.pool.clone())),
            persistent_by_handle: Index::new(None, |packed: &Packed<PersistentVolume>| {
                Some(
                    packed
                        .unpack()
                        .spec
                        .as_ref()?
                        .csi
                        .as_ref()
                        .filter(|csi| csi.driver == DRIVER)?
                        .volume_handle
                        .clone(),
                )
            }),
            persistent_by_iqn: Index::new(None, |packed: &Packed<PersistentVolume>| {
                Some(packed.unpack().spec.as_ref()?.iscsi.as_ref()?.iqn.strip_prefix(labels::IQN_PREFIX)?.to_owned())
            }),
            persistent_by_claim: Index::new(None, |packed: &Packed<PersistentVolume>| {
                let claim = packed.unpack().spec.as_ref()?.claim_ref.clone()?;
                Some(format!("{}/{}", claim.namespace?, claim.name?))
            }),
            pods_by_volume: Index::new(own, volume_of),
            pods_by_node: Index::new(own, |pod: &Packed<Pod>| pod.unpack().spec.as_ref()?.node_name.clone()),
        }
    }
}

impl Stores {
    /// The caches are updated for as long as `tasks` run.
    pub(crate) fn start(tasks: &mut JoinSet<()>, client: &Client, namespace: &str) -> Self {
        let (indexes, agenda) = (Indexes::new(namespace), Arc::<Agenda>::default());
        let changes = Changes { indexes: indexes.clone(), agenda: agenda.clone() };
        let managed = Some(MANAGED);
        let mut pack_pod = Packed::packer();
        Self {
            pools: watch(tasks, Api::all(client.clone()), None, identity, |_| {}),
            volumes: watch(tasks, namespaced(client, namespace), None, identity, changes.on(Changes::volume)),
            replicas: watch(
                tasks,
                namespaced(client, namespace),
                None,
                Packed::packer_with(ReplicaSummary::of),
                changes.on(Changes::replica),
            ),
            devices: watch(tasks, namespaced(client, namespace), None, identity, |_| {}),
            device_claims: watch(tasks, namespaced(client, namespace), None, identity, |_| {}),
            nodes: watch(tasks, Api::all(client.clone()), None, trim_node, changes.on(Changes::node)),
            persistent_volumes: watch(
                tasks,
                Api::all(client.clone()),
                None,
                Packed::packer(),
                changes.on(Changes::persistent),
            ),
            histories: watch(tasks, Api::all(client.clone()), None, trim_history, changes.on(Changes::history)),
            deployments: watch(
                tasks,
                namespaced(client, namespace),
                managed,
                Packed::packer(),
                changes.on(Changes::owned),
            ),
            services: watch(
                tasks,
                namespaced(client, namespace),
                managed,
                Packed::packer(),
                changes.on(Changes::owned),
            ),
            config_maps: watch(
                tasks,
                namespaced(client, namespace),
                managed,
                Packed::packer(),
                changes.on(Changes::owned),
            ),
            budgets: watch(tasks, namespaced(client, namespace), managed, identity, |_| {}),
            endpoint_slices: watch(
                tasks,
                namespaced(client, namespace),
                Some(&format!("{SLICE_MANAGER}={MANAGER}")),
                Packed::packer(),
                changes.on(Changes::owned),
            ),
            target_pods: watch(
                tasks,
                namespaced(client, namespace),
                Some(&format!("{}=cstor-target", labels::TARGET)),
                move |pod| pack_pod(trim_pod(pod)),
                changes.on(Changes::pod),
            ),
            indexes,
            agenda,
        }
    }

    /// Waits for the initial sync. An unsynced cache would look like an empty cluster.
    pub(crate) async fn ready(&self) -> Result<(), WriterDropped> {
        self.pools.wait_until_ready().await?;
        self.volumes.wait_until_ready().await?;
        self.replicas.wait_until_ready().await?;
        self.devices.wait_until_ready().await?;
        self.device_claims.wait_until_ready().await?;
        self.nodes.wait_until_ready().await?;
        self.persistent_volumes.wait_until_ready().await?;
        self.deployments.wait_until_ready().await?;
        self.services.wait_until_ready().await?;
        self.config_maps.wait_until_ready().await?;
        self.budgets.wait_until_ready().await
    }

    /// Several objects can ask to adopt one volume.
    pub(crate) fn volumes_with_id(&self, id: VolumeId) -> Vec<Arc<CStorVolume>> {
        self.indexes.volumes_by_id.get(&self.volumes, &id.to_string())
    }

    pub(crate) fn replicas_of(&self, volume: &str) -> Vec<Arc<CachedReplica>> {
        self.indexes.replicas_by_volume.get(&self.replicas, volume)
    }

    pub(crate) fn replicas_in(&self, pool: &str) -> Vec<Arc<CachedReplica>> {
        self.indexes.replicas_by_pool.get(&self.replicas, pool)
    }

    /// The PersistentVolumes with this handle of Ballast's CSI driver.
    pub(crate) fn persistent_volumes_with(&self, handle: &str) -> Vec<Arc<PersistentVolume>> {
        unpack(&self.indexes.persistent_by_handle.get(&self.persistent_volumes, handle))
    }

    /// The PersistentVolumes of a volume, whether they use the CSI driver or Kubernetes' iSCSI plugin.
    pub(crate) fn persistent_volumes_for(&self, volume: &str) -> Vec<Arc<PersistentVolume>> {
        let in_tree = unpack(&self.indexes.persistent_by_iqn.get(&self.persistent_volumes, volume));
        let mut all = [self.persistent_volumes_with(volume), in_tree].concat();
        // A released one may be left from an earlier PVC.
        all.sort_by_key(|one| (!ballast_kubeutil::internal::reclaim::is_bound(one), one.metadata.name.clone()));
        all
    }

    /// The PersistentVolumes that refer to a PVC, released ones included.
    pub(crate) fn persistent_volumes_of(&self, namespace: &str, claim: &str) -> Vec<Arc<PersistentVolume>> {
        unpack(&self.indexes.persistent_by_claim.get(&self.persistent_volumes, &format!("{namespace}/{claim}")))
    }

    /// The pods of the volume's target, with only the fields that [`trim_pod`] keeps.
    pub(crate) fn target_pods(&self, volume: &str) -> Vec<Arc<Pod>> {
        unpack(&self.indexes.pods_by_volume.get(&self.target_pods, volume))
    }

    /// The volumes with a target on this node that has not been replaced yet.
    pub(crate) fn volumes_served_on(&self, node: &str) -> Vec<String> {
        let mut pods = unpack(&self.indexes.pods_by_node.get(&self.target_pods, node));
        pods.retain(|pod| pod.metadata.deletion_timestamp.is_none());
        pods.iter().filter_map(|pod| label(&**pod, labels::PERSISTENT_VOLUME)).collect()
    }
}

fn unpack<K: Object + Default>(all: &[Arc<Packed<K>>]) -> Vec<Arc<K>> {
    all.iter().map(|packed| packed.unpack()).collect()
}

fn label(object: &impl Object, key: &str) -> Option<String> {
    object.labels().get(key).cloned()
}

fn volume_of<K: Object + Default>(packed: &Packed<K>) -> Option<String> {
    label(&*packed.unpack(), labels::PERSISTENT_VOLUME)
}

fn trim_node(mut node: Node) -> Node {
    if let Some(status) = &mut node.status {
        status.images = None;
        status.volumes_attached = None;
    }
    node
}

fn trim_history(mut history: VolumeHistory) -> VolumeHistory {
    history.status.iter_mut().for_each(|status| status.seconds = Vec::new());
    history
}

fn trim_pod(mut pod: Pod) -> Pod {
    pod.labels_mut().retain(|key, _| key == labels::PERSISTENT_VOLUME || key == ROUTED);
    let is_routed = pod.labels().contains_key(ROUTED);
    let ObjectMeta { name, namespace, labels, resource_version, deletion_timestamp, .. } = pod.metadata;
    Pod {
        metadata: ObjectMeta { name, namespace, labels, resource_version, deletion_timestamp, ..Default::default() },
        spec: pod.spec.map(|PodSpec { node_name, .. }| PodSpec { node_name, ..Default::default() }),
        status: pod.status.map(|PodStatus { phase, pod_ip, pod_ips, conditions, .. }| {
            let basic = PodStatus { phase, pod_ip, ..Default::default() };
            if is_routed { PodStatus { pod_ips, conditions, ..basic } } else { basic }
        }),
    }
}

/// Applies each kind's changes to the indexes and the agenda.
#[derive(Clone)]
struct Changes {
    indexes: Indexes,
    agenda: Arc<Agenda>,
}

impl Changes {
    fn on<T>(&self, handle: fn(&Self, &Change<'_, T>)) -> impl Fn(&Change<'_, T>) + use<T> {
        let this = self.clone();
        move |change| handle(&this, change)
    }

    fn wake<T>(&self, change: &Change<'_, T>, volume_of: fn(&T) -> Option<String>) {
        if !change.is_initial {
            change.versions().filter_map(volume_of).for_each(|volume| self.agenda.wake(&volume));
        }
    }

    fn volume(&self, change: &Change<'_, CStorVolume>) {
        self.indexes.volumes_by_id.update(change.old, change.new);
        match (change.old, change.new) {
            (_, Some(volume)) if !change.is_initial => self.agenda.request(volume.name_any()),
            (Some(volume), None) => self.agenda.forget(&volume.name_any()),
            _ => {}
        }
    }

    fn replica(&self, change: &Change<'_, CachedReplica>) {
        self.indexes.replicas_by_volume.update(change.old, change.new);
        self.indexes.replicas_by_pool.update(change.old, change.new);
        self.wake(change, |replica: &CachedReplica| Some(replica.summary.volume.clone()));
    }

    fn owned<K: Object + Default>(&self, change: &Change<'_, Packed<K>>) {
        self.wake(change, volume_of);
    }

    fn persistent(&self, change: &Change<'_, Packed<PersistentVolume>>) {
        self.indexes.persistent_by_handle.update(change.old, change.new);
        self.indexes.persistent_by_iqn.update(change.old, change.new);
        self.indexes.persistent_by_claim.update(change.old, change.new);
        self.owned(change);
    }

    fn pod(&self, change: &Change<'_, Packed<Pod>>) {
        self.indexes.pods_by_volume.update(change.old, change.new);
        self.indexes.pods_by_node.update(change.old, change.new);
        // A handover may be waiting for the new route.
        if let Some(pod) = change.versions().next().map(|packed| packed.unpack())
            && !change.is_initial
            && pod.labels().contains_key(ROUTED)
            && let Some(volume) = label(&*pod, labels::PERSISTENT_VOLUME)
        {
            self.agenda.request(volume);
        }
        self.owned(change);
    }

    fn history(&self, change: &Change<'_, VolumeHistory>) {
        self.wake(change, |history| history.frozen_volume().map(str::to_owned));
    }

    /// No other object shows that an in-tree volume was mounted or unmounted.
    fn node(&self, change: &Change<'_, Node>) {
        let [old, new] = [change.old, change.new].map(|node| {
            let in_use = node.and_then(|node| node.status.as_ref()?.volumes_in_use.as_ref()).into_iter().flatten();
            in_use.filter_map(|name| name.split_once(labels::IQN_PREFIX)?.1.split(':').next()).collect::<BTreeSet<_>>()
        });
        old.symmetric_difference(&new).for_each(|volume| self.agenda.wake(volume));
    }
}
