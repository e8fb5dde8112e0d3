"""Pools and targets that respond to the operator's polls, over gRPC with mutual TLS.

The pools always list all their snapshots, like those of version 0.1.0.
"""

import asyncio
import base64
import json
import uuid
from collections.abc import Awaitable, Callable

import attachment_pb2 as attachment
import control_pb2 as proto
import grpc
from cluster import NAMESPACE, Cluster, Volume, pool_id

POOL_PORT = 12000
TARGET_PORT = 7777
BLOCKS = 10 << 18
LAST_INDEX = 1_000_000
# Longer than any of the operator's timeouts.
HANG_S = 60

Handler = Callable[[bytes, grpc.aio.ServicerContext], Awaitable[bytes]]
Services = dict[str, dict[str, Handler]]


class Processes:
    def __init__(self, cluster: Cluster, snapshots: int) -> None:
        self.cluster = cluster
        self.snapshots = [
            proto.SnapshotStatus(
                snapshot=uuid.uuid4().bytes,
                name=f"snapshot-{uuid.uuid4()}",
                taken_ms=1 << 40,
                blocks=BLOCKS,
                mapped_blocks=1 << 18,
            )
            for _ in range(snapshots)
        ]
        self.peers: dict[str, bytes] = {}
        # Each pool's report, and the inputs that it was built from.
        self.reports: dict[str, tuple[object, bytes]] = {}
        # By pool and volume.
        self.descriptions: dict[tuple[str, bytes], bytes] = {}
        self.polled_targets: set[str] = set()
        self.servers: list[grpc.aio.Server] = []

    async def serve_pools(self, secret: str) -> None:
        methods: dict[str, Handler] = {
            "Report": self._report,
            "SetPeers": self._set_peers,
            "GetDescription": self._get_description,
            "SetDescription": self._set_description,
        }
        await self._serve(POOL_PORT, secret, {f"{proto.DESCRIPTOR.package}.PoolControl": methods})

    async def serve_targets(self, secret: str) -> None:
        services: Services = {
            f"{proto.DESCRIPTOR.package}.TargetControl": {"Status": self._target_status},
            f"{attachment.DESCRIPTOR.package}.TargetAttachments": {"GetVersion": self._version},
            f"{attachment.DESCRIPTOR.package}.TargetSessions": {"Probe": self._probe},
        }
        await self._serve(TARGET_PORT, secret, services)

    async def aclose(self) -> None:
        for server in self.servers:
            await server.stop(None)

    async def _serve(self, port: int, secret: str, services: Services) -> None:
        data = self._data("secrets", secret)
        key, certificate, authority = (base64.b64decode(data[name]) for name in ("tls.key", "tls.crt", "ca.crt"))
        server = grpc.aio.server()
        for service, methods in services.items():
            handlers = {name: grpc.unary_unary_rpc_method_handler(method) for name, method in methods.items()}
            server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service, handlers)])
        server.add_secure_port(f"0.0.0.0:{port}", grpc.ssl_server_credentials([(key, certificate)], authority, True))
        await server.start()
        self.servers.append(server)

    def _data(self, plural: str, name: str) -> dict[str, str]:
        return dict(json.loads(self.cluster.api.kinds[plural].objects[NAMESPACE, name])["data"])

    def _service(self, call: grpc.aio.ServicerContext) -> str:
        # On a local route, a connection's source address is its destination.
        return self.cluster.services[call.peer().split(":")[1]]

    async def _hang_if_dead(self, node: str, call: grpc.aio.ServicerContext) -> None:
        if node in self.cluster.dead:
            await asyncio.sleep(HANG_S)
            await call.abort(grpc.StatusCode.UNAVAILABLE)

    async def _set_peers(self, request: bytes, call: grpc.aio.ServicerContext) -> bytes:
        self.peers[self._service(call)] = request
        return b""

    async def _get_description(self, request: bytes, call: grpc.aio.ServicerContext) -> bytes:
        pool = self._service(call)
        await self._hang_if_dead(self.cluster.pool_nodes[pool], call)
        return self.descriptions.get((pool, proto.VolumeRef.FromString(request).volume), b"")

    async def _set_description(self, request: bytes, call: grpc.aio.ServicerContext) -> bytes:
        pool, wanted = self._service(call), proto.SetDescriptionRequest.FromString(request)
        await self._hang_if_dead(self.cluster.pool_nodes[pool], call)
        self.descriptions[pool, wanted.volume] = wanted.description.SerializeToString()
        return b""

    async def _report(self, _: bytes, call: grpc.aio.ServicerContext) -> bytes:
        cluster, pool = self.cluster, self._service(call)
        await self._hang_if_dead(cluster.pool_nodes[pool], call)
        peers = self.peers.get(pool, b"")
        inputs = (peers, len(cluster.volumes), frozenset(cluster.dead))
        if pool not in self.reports or self.reports[pool][0] != inputs:
            replicas = [self._replica(volume, pool) for volume in cluster.volumes.values() if pool in volume.pools]
            status = proto.PoolStatus(
                pool=pool_id(pool).bytes,
                name=pool,
                capacity_bytes=16 << 40,
                allocated_bytes=len(replicas) << 30,
                free_bytes=(16 << 40) - (len(replicas) << 30),
                replicas=replicas,
                peers=proto.PeerTable.FromString(peers).peers,
            )
            self.reports[pool] = (inputs, proto.PoolReport(status=status).SerializeToString())
        return self.reports[pool][1]

    def _replica(self, volume: Volume, pool: str) -> proto.ReplicaStatus:
        live = self.cluster.live_pools(volume)
        members = [
            proto.MemberStatus(
                replica=member, pool=pool_id(name).bytes, voter=True, matched_index=LAST_INDEX, in_contact=name in live
            )
            for member, name in enumerate(volume.pools, 1)
        ]
        leader = volume.pools.index(live[0]) + 1
        return proto.ReplicaStatus(
            volume=volume.id.bytes,
            name=volume.name,
            blocks=BLOCKS,
            replica=volume.pools.index(pool) + 1,
            role="leader" if pool == live[0] else "follower",
            term=leader,
            leader=leader,
            epoch=1,
            last_index=LAST_INDEX,
            applied_index=LAST_INDEX,
            allocated_bytes=1 << 30,
            members=members,
            snapshots=self.snapshots,
        )

    async def _version(self, _: bytes, call: grpc.aio.ServicerContext) -> bytes:
        await self._hang_if_dead(self.cluster.volumes[self._service(call)].target_node, call)
        return b""

    async def _probe(self, _: bytes, call: grpc.aio.ServicerContext) -> bytes:
        """The mocks cannot fence a node, so the probes of a dead one time out and are repeated."""
        await self._hang_if_dead(self.cluster.volumes[self._service(call)].client_node, call)
        return bytes(attachment.ProbeResponse(alive=True).SerializeToString())

    async def _target_status(self, _: bytes, call: grpc.aio.ServicerContext) -> bytes:
        volume = self.cluster.volumes[self._service(call)]
        await self._hang_if_dead(volume.target_node, call)
        self.polled_targets.add(volume.name)
        table = json.loads(self._data("configmaps", f"{volume.name}-target")["volumes.json"])["volumes"][0]
        replicas = [
            proto.Peer(pool=uuid.UUID(peer["pool"]).bytes, endpoint=peer["endpoint"]) for peer in table["replicas"]
        ]
        served = proto.TargetVolumeStatus(
            volume=volume.id.bytes, iqn=table["iqn"], state="online", sessions=1, blocks=BLOCKS, replicas=replicas
        )
        return bytes(proto.TargetStatus(volumes=[served]).SerializeToString())
