"""The objects of a cluster with attached CSI volumes, and what Kubernetes does with those that the operator writes."""

import asyncio
import ipaddress
import json
import time
import uuid
from dataclasses import dataclass

from apiserver import ApiServer, Object, now

NAMESPACE = "openebs"
SERVICES = ipaddress.IPv4Network("10.96.0.0/16")
DRIVER = "cstor.csi.openebs.io"
HOSTNAME = "kubernetes.io/hostname"
VOLUME_LABEL = "openebs.io/persistent-volume"
CLAIM = "cstor-disk-pool"
OPENEBS = "openebs.io/v1alpha1"
LEASE_INTERVAL_S = 10


@dataclass
class Volume:
    name: str
    id: uuid.UUID
    # The first one leads.
    pools: list[str]
    target_node: str
    client_node: str


def pool_id(pool: str) -> uuid.UUID:
    return uuid.uuid5(uuid.NAMESPACE_OID, pool)


def conditions(*types: str) -> list[Object]:
    common = {"status": "True", "lastTransitionTime": now(), "reason": "AsExpected", "message": "m" * 70}
    return [{"type": name} | common for name in types]


class Cluster:
    def __init__(self, nodes: int) -> None:
        self.api = ApiServer(self._admit)
        self.nodes = [f"ip-10-0-0-{number}.compute.internal" for number in range(nodes)]
        self.dead: set[str] = set()
        self.kubelets_are_silent = False
        self.volumes: dict[str, Volume] = {}
        self.pool_nodes: dict[str, str] = {}
        # The name of each Service, by its address.
        self.services: dict[str, str] = {}
        self.renewed_at: dict[str, float] = {}
        self.phases: dict[str, str] = {}
        for node in self.nodes:
            self._add_node(node)
        spec = {"type": "sparse", "maxPools": nodes, "poolSpec": {"poolType": "striped"}}
        self._put(OPENEBS, "StoragePoolClaim", {"name": CLAIM}, spec=spec)

    def _put(self, version: str, kind: str, metadata: Object, **parts: Object) -> None:
        self.api.kinds[f"{kind.lower()}s"].put({"apiVersion": version, "kind": kind, "metadata": metadata} | parts)

    def _add_node(self, node: str) -> None:
        images = [{"names": [f"image-{number}@sha256:{'0' * 64}"], "sizeBytes": 1} for number in range(50)]
        labels = {HOSTNAME: node} | {f"example.com/label-{number}": "value" for number in range(20)}
        self._put(
            "v1", "Node", {"name": node, "labels": labels}, status={"conditions": conditions("Ready"), "images": images}
        )
        labels = {HOSTNAME: node, "ndm.io/blockdevice-type": "sparse"}
        self._put(
            OPENEBS,
            "BlockDevice",
            {"name": f"sparse-{node}", "namespace": NAMESPACE, "labels": labels},
            spec={"nodeAttributes": {"nodeName": node}, "path": "/var/openebs/sparse/0.img", "partitioned": "No"},
            status={"claimState": "Unclaimed", "state": "Active"},
        )

    def _add_client(self, claim: dict[str, str], node: str) -> None:
        owner = {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "database", "uid": "1", "controller": True}
        container = {
            "name": "database",
            "image": "database",
            "env": [{"name": f"SETTING_{number}", "value": "value"} for number in range(20)],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        }
        volume = {"name": "data", "persistentVolumeClaim": {"claimName": claim["name"]}}
        self._put(
            "v1",
            "Pod",
            claim | {"ownerReferences": [owner]},
            spec={"nodeName": node, "containers": [container], "volumes": [volume]},
            status={"phase": "Running", "conditions": conditions("PodScheduled", "Initialized", "Ready")},
        )

    def add_volume(self) -> None:
        """Adds a volume whose Raft group has just been formed. The operator creates its other objects."""
        number, pools = len(self.volumes), list(self.pool_nodes)
        stride = 1 + number // len(pools) % (len(pools) // 3)
        # With fewer volumes than pools, steps of one would leave a layout that the operator rebalances.
        first = number * (3 if len(pools) % 3 else 1)
        pools = [pools[(first + stride * member) % len(pools)] for member in range(3)]
        name, claim = f"pvc-{uuid.uuid4()}", {"namespace": "production", "name": f"data-database-{number}"}
        client_node = self.nodes[(number + 1) % len(self.nodes)]
        volume = self.volumes[name] = Volume(name, uuid.uuid4(), pools, self.pool_nodes[pools[0]], client_node)
        of_claim = {"openebs.io/persistent-volume-claim": claim["name"], "openebs.io/pvc-namespace": claim["namespace"]}
        common = {VOLUME_LABEL: name, "openebs.io/version": "0.2.0"}
        self._add_client(claim, client_node)
        attachment = {"chapUser": uuid.uuid4().hex, "multiNode": False, "readOnly": False}
        settings = [{"name": "StoragePoolClaim", "value": CLAIM}, {"name": "ReplicaCount", "value": "3"}]
        provisioner = {"pv.kubernetes.io/provisioned-by": DRIVER}
        annotations = {
            "cas.openebs.io/config": json.dumps(settings),
            "openebs.io/attachments": json.dumps({client_node: attachment}),
            "openebs.io/require-attachment": "true",
            "openebs.io/content": "used",
        }
        labels = {
            "openebs.io/cas-type": "cstor",
            "openebs.io/storage-pool-claim": CLAIM,
            "openebs.io/storageclass": "replicated",
            "app.kubernetes.io/managed-by": "ballast-csi",
        }
        metadata: Object = {"name": name, "namespace": NAMESPACE, "uid": str(volume.id)}
        metadata |= {"labels": labels | common | of_claim, "annotations": annotations | provisioner | of_claim}
        self._put(
            OPENEBS,
            "CStorVolume",
            metadata | {"finalizers": ["cstorvolume.openebs.io/finalizer"]},
            spec={"capacity": "10Gi", "replicationFactor": 3, "consistencyFactor": 2, "storagePoolClaim": CLAIM},
            status={"phase": "Init", "formed": True, "lastReplicaID": 3, "capacity": "10Gi"},
        )
        owner = {"apiVersion": OPENEBS, "kind": "CStorVolume", "name": name, "uid": str(volume.id), "controller": True}
        for member, pool in enumerate(pools, 1):
            labels = {"cstorpool.openebs.io/name": pool, "cstorpool.openebs.io/uid": str(pool_id(pool))}
            metadata = {
                "name": f"{name}-{pool}",
                "namespace": NAMESPACE,
                "labels": labels | common | {"cstorvolume.openebs.io/name": name},
                "annotations": {"cstorpool.openebs.io/hostname": self.pool_nodes[pool]},
                "finalizers": ["cstorvolumereplica.openebs.io/finalizer"],
                "ownerReferences": [owner],
            }
            spec: Object = {
                "capacity": "10Gi",
                "replicaid": str(member),
                "poolID": str(pool_id(pool)),
                "founding": True,
            }
            self._put(OPENEBS, "CStorVolumeReplica", metadata, spec=spec | {"targetIP": str(SERVICES[1])})
        attributes = {"storage.kubernetes.io/csiProvisionerIdentity": f"1700000000000-1234-{DRIVER}"} | of_claim
        spec = {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "10Gi"},
            "claimRef": claim | {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "uid": name.removeprefix("pvc-")},
            "csi": {"driver": DRIVER, "volumeHandle": name, "fsType": "ext4", "volumeAttributes": attributes},
            "persistentVolumeReclaimPolicy": "Delete",
            "storageClassName": "replicated",
            "volumeMode": "Filesystem",
        }
        finalizers = ["kubernetes.io/pv-protection", "external-provisioner.volume.kubernetes.io/finalizer"]
        metadata = {"name": name, "annotations": provisioner, "finalizers": finalizers}
        self._put("v1", "PersistentVolume", metadata, spec=spec, status={"phase": "Bound"})

    async def renew_leases(self) -> None:
        while True:
            began = time.monotonic()
            for number, node in enumerate(self.nodes, 1):
                if node not in self.dead and not self.kubelets_are_silent:
                    spec = {"renewTime": now(), "leaseDurationSeconds": 4 * LEASE_INTERVAL_S}
                    self._put(
                        "coordination.k8s.io/v1", "Lease", {"name": node, "namespace": "kube-node-lease"}, spec=spec
                    )
                    self.renewed_at[node] = time.monotonic()
                await asyncio.sleep(began + LEASE_INTERVAL_S * number / len(self.nodes) - time.monotonic())

    def _admit(self, plural: str, item: Object) -> None:
        name = item["metadata"]["name"]
        if plural in ("cstorpools", "cstorvolumes"):
            self.phases[name] = item.get("status", {}).get("phase", "")
        if plural == "cstorpools":
            self.pool_nodes[name] = item["spec"]["hostName"]
        elif plural == "services" and "clusterIP" not in item["spec"]:
            address = str(SERVICES[len(self.services) + 1])
            self.services[address] = name
            item["spec"] |= {"clusterIP": address, "clusterIPs": [address], "type": "ClusterIP", "ipFamilies": ["IPv4"]}
        elif plural == "deployments":
            self._run_pod(item)

    def _run_pod(self, deployment: Object) -> None:
        metadata, template = deployment["metadata"], deployment["spec"]["template"]
        metadata["generation"] = metadata.get("generation", 0) + 1
        status: Object = dict.fromkeys(["replicas", "updatedReplicas", "readyReplicas", "availableReplicas"], 1)
        status |= {"observedGeneration": metadata["generation"], "conditions": conditions("Available", "Progressing")}
        deployment["status"] = status
        template["spec"] |= {
            "dnsPolicy": "ClusterFirst",
            "restartPolicy": "Always",
            "schedulerName": "default-scheduler",
        }
        volume = self.volumes.get(metadata["labels"].get(VOLUME_LABEL))
        if volume:
            avoided = template["spec"]["affinity"]["nodeAffinity"].get("requiredDuringSchedulingIgnoredDuringExecution")
            if volume.target_node in json.dumps(avoided):
                volume.target_node = self.pool_nodes[self.live_pools(volume)[0]]
        self._put(
            "v1",
            "Pod",
            template["metadata"] | {"name": f"{metadata['name']}-0123456789-abcde", "namespace": NAMESPACE},
            spec=template["spec"] | {"nodeName": volume.target_node if volume else self.pool_nodes[metadata["name"]]},
            status={
                "phase": "Running",
                "conditions": conditions("PodScheduled", "Initialized", "ContainersReady", "Ready"),
            },
        )

    def live_pools(self, volume: Volume) -> list[str]:
        return [pool for pool in volume.pools if self.pool_nodes[pool] not in self.dead]
