"""Runs the operator against the mocks, and prints its figures. benches/operator.sh provides the environment."""

import argparse
import asyncio
import contextlib
import json
import os
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import aiohttp
from aiohttp import web
from cluster import LEASE_INTERVAL_S, NAMESPACE, SERVICES, Cluster
from processes import Processes

API_PORT = 8080
METRICS = "127.0.0.1:9500"
SCRAPE_INTERVAL_S = 30
STEP_TIMEOUT_S = 900
# The operator takes this long to trust its view of the volumes.
SETTLE_S = 65
OUTAGE_S = 45
FLAGS = [f"--namespace={NAMESPACE}", "--image=ballast", "--identity=bench", f"--metrics={METRICS}"]
# The chart's defaults. The mock pools cannot rebuild a replica.
FLAGS += ["--tls=auto", "--pod-failover=auto", "--rebalance", "--replica-grace-period=3600"]


class Operator:
    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self.process = process

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def mib(self, field: str) -> int:
        return int(re.findall(rf"{field}:\s*(\d+)", Path(f"/proc/{self.process.pid}/status").read_text())[0]) >> 10

    def report(self, text: str) -> None:
        print(f"{text}; resident {self.mib('VmRSS')} MiB, peak {self.mib('VmHWM')} MiB", flush=True)

    async def until(self, description: str, condition: Callable[[], bool]) -> float:
        began = time.monotonic()
        while not condition():
            if self.process.poll() is not None:
                raise RuntimeError(f"the operator has exited before {description}")
            if time.monotonic() - began > STEP_TIMEOUT_S:
                raise RuntimeError(f"gave up waiting until {description}")
            await asyncio.sleep(0.1)
        return time.monotonic() - began


@contextlib.contextmanager
def operator(options: argparse.Namespace, peaks: list[int]) -> Iterator[Operator]:
    config = {
        "current-context": "mock",
        "contexts": [{"name": "mock", "context": {"cluster": "mock"}}],
        "clusters": [{"name": "mock", "cluster": {"server": f"http://127.0.0.1:{API_PORT}"}}],
    }
    Path("kubeconfig").write_text(json.dumps(config))
    environment = {"KUBECONFIG": "kubeconfig"}
    with (
        open("operator.log", "ab") as log,
        subprocess.Popen([options.ballast, "operator", *FLAGS], env=environment, stderr=log) as process,
    ):
        try:
            running = Operator(process)
            yield running
            peaks.append(running.mib("VmHWM"))
        finally:
            process.kill()


async def scrape(sizes: list[int]) -> None:
    async with aiohttp.ClientSession() as session:
        while True:
            await asyncio.sleep(SCRAPE_INTERVAL_S)
            # The operator may be restarting.
            with contextlib.suppress(aiohttp.ClientError):
                async with session.get(f"http://{METRICS}/metrics", raise_for_status=True) as response:
                    sizes.append(len(await response.read()))


def is_healthy(cluster: Cluster) -> bool:
    return list(cluster.phases.values()).count("Healthy") == len(cluster.nodes) + len(cluster.volumes)


async def populate(options: argparse.Namespace, cluster: Cluster, processes: Processes, peaks: list[int]) -> None:
    secrets = cluster.api.kinds["secrets"].objects
    with operator(options, peaks) as running:
        await running.until("pools have a certificate", lambda: (NAMESPACE, "ballast-tls-pool") in secrets)
        await processes.serve_pools("ballast-tls-pool")
        await running.until("the pools are healthy", lambda: is_healthy(cluster))
    for _ in range(options.volumes):
        cluster.add_volume()
        await asyncio.sleep(0)
    with operator(options, peaks) as running:
        secret = f"{next(iter(cluster.volumes))}-target-tls"
        await running.until("a target has a certificate", lambda: (NAMESPACE, secret) in secrets)
        await processes.serve_targets(secret)
        seconds = await running.until("the volumes are healthy", lambda: is_healthy(cluster))
        running.report(f"all pools and volumes are Healthy after {seconds:.0f} s")


async def idle(running: Operator, cluster: Cluster, seconds: int) -> int:
    """Returns the number of writes, apart from those to the leader's Lease."""
    writes, cpu = cluster.api.writes.copy(), running.cpu_seconds()
    await asyncio.sleep(seconds)
    writes = cluster.api.writes - writes
    del writes["leases"]
    running.report(
        f"idle for {seconds} s: {(running.cpu_seconds() - cpu) / seconds:.1%} of a core, writes: {dict(writes) or 0}"
    )
    return writes.total()


async def relist(running: Operator, cluster: Cluster) -> int:
    """Returns the number of writes to pools and volumes."""
    writes = cluster.api.writes.copy()
    cluster.api.listed.clear()
    for kind in cluster.api.kinds.values():
        kind.expire_watches()
    # The longest list, for the controllers and for the metrics.
    count = 2 * len(cluster.api.kinds["cstorvolumereplicas"].objects)
    seconds = await running.until("all is listed again", lambda: cluster.api.listed["cstorvolumereplicas"] >= count)
    changes = sum((cluster.api.writes - writes)[kind] for kind in ("cstorpools", "cstorvolumes"))
    running.report(f"listed again after all watches expired, in {seconds:.0f} s, with {changes} changes of status")
    return changes


async def silence_kubelets(running: Operator, cluster: Cluster) -> int:
    """Returns the number of changes to Deployments."""
    writes = cluster.api.writes.copy()
    cluster.kubelets_are_silent = True
    await asyncio.sleep(OUTAGE_S)
    cluster.kubelets_are_silent = False
    await asyncio.sleep(LEASE_INTERVAL_S)
    writes = cluster.api.writes - writes
    running.report(f"no kubelet renewed its Lease for {OUTAGE_S} s, writes: {dict(writes)}")
    await running.until("the volumes are healthy", lambda: is_healthy(cluster))
    return writes["deployments"]


async def lose_zone(running: Operator, cluster: Cluster) -> None:
    """Up to a quarter of the nodes die together. Each volume keeps a replica, which the mock pools need."""
    for node in cluster.nodes:
        cluster.dead.add(node)
        if 4 * len(cluster.dead) > len(cluster.nodes) or not all(map(cluster.live_pools, cluster.volumes.values())):
            cluster.dead.remove(node)
    await asyncio.sleep(OUTAGE_S)
    running.report(f"{len(cluster.dead)} nodes were dead for {OUTAGE_S} s")
    cluster.dead.clear()
    seconds = await running.until("the volumes have recovered", lambda: is_healthy(cluster))
    running.report(f"all is Healthy {seconds:.0f} s after their return")


async def lose_node(running: Operator, cluster: Cluster, node: str) -> float:
    """Returns the seconds until the last target has moved. The node dies right after renewing its Lease."""
    volumes = [volume for volume in cluster.volumes.values() if volume.target_node == node]
    renewed_at = cluster.renewed_at[node]
    await running.until("the Lease is renewed", lambda: cluster.renewed_at[node] != renewed_at)
    cluster.dead.add(node)
    seconds = await running.until(
        "the targets have moved", lambda: all(volume.target_node != node for volume in volumes)
    )
    running.report(f"{len(volumes)} targets left a dead node in {seconds:.1f} s")
    cluster.dead.clear()
    await running.until("the node's volumes have recovered", lambda: is_healthy(cluster))
    return seconds


async def measure(options: argparse.Namespace) -> list[str]:
    """Returns the requirements that were not met."""
    cluster = Cluster(options.nodes)
    processes = Processes(cluster, options.snapshots)
    peaks: list[int] = []
    scrapes: list[int] = []
    await asyncio.get_running_loop().create_server(web.Server(cluster.api.handle), "127.0.0.1", API_PORT)
    async with contextlib.aclosing(processes), asyncio.TaskGroup() as tasks:
        background = [tasks.create_task(cluster.renew_leases()), tasks.create_task(scrape(scrapes))]
        await populate(options, cluster, processes, peaks)
        processes.polled_targets.clear()
        with operator(options, peaks) as running:
            seconds = await running.until("it has started", lambda: bool(processes.polled_targets))
            more = await running.until(
                "all targets are polled", lambda: len(processes.polled_targets) == options.volumes
            )
            running.report(
                f"a new operator checks its first volume after {seconds:.0f} s, and the last after {seconds + more:.0f} s"
            )
            await asyncio.sleep(SETTLE_S - more)
            # Its startup ends when it releases the pools that its predecessor had protected.
            budgets = cluster.api.kinds["poddisruptionbudgets"].objects
            await running.until("only the shared budget is left", lambda: len(budgets) == 1)
            writes = await idle(running, cluster, options.idle_seconds)
            stayed_healthy = is_healthy(cluster)
            changes = await relist(running, cluster)
            restarts = await silence_kubelets(running, cluster)
            nodes = [volume.target_node for volume in cluster.volumes.values()][: options.rounds]
            if times := [await lose_node(running, cluster, node) for node in nodes]:
                print(f"dead node: {statistics.median(times):.1f} ({min(times):.1f}-{max(times):.1f}) s")
            await lose_zone(running, cluster)
        for task in background:
            task.cancel()
    print(f"peak memory: {max(peaks)} MiB, with {len(scrapes)} scrapes of up to {max(scrapes) / 2**20:.1f} MiB")
    requirements = {
        f"memory stays within {options.limit_mib} MiB": max(peaks) <= options.limit_mib,
        "nothing is written while idle": writes == 0,
        "all pools and volumes are Healthy": stayed_healthy,
        "listing again changes no status": changes == 0,
        "silent kubelets restart no working target": restarts == 0,
    }
    return [requirement for requirement, is_met in requirements.items() if not is_met]


def main() -> None:
    parser = argparse.ArgumentParser(prog="benches/operator.sh", formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--ballast", required=True, help=argparse.SUPPRESS)
    parser.add_argument("--limit-mib", type=int, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--nodes", type=int, default=100, help="3 to 1000, each with a pool")
    parser.add_argument("--volumes", type=int, default=5000, help="1 to 50000, each with three replicas")
    parser.add_argument("--snapshots", type=int, default=1, help="of each volume")
    parser.add_argument("--idle-seconds", type=int, default=250, help="length of the idle measurement")
    parser.add_argument("--rounds", type=int, default=3, help="nodes that die, one after the other")
    options = parser.parse_args()
    if not (3 <= options.nodes <= 1000 and 1 <= options.volumes <= 50_000 and options.idle_seconds > 0):
        parser.error("a value is out of range; see --help")
    if os.environ.get("OUTER_NETWORK") in (None, os.readlink("/proc/self/ns/net")):
        parser.error("this needs a network namespace of its own")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["ip", "route", "add", "local", str(SERVICES), "dev", "lo"], check=True)
    print(
        f"{options.nodes} nodes, {options.volumes} volumes with {options.snapshots} snapshots each, load {os.getloadavg()[0]:.1f}"
    )
    if unmet := asyncio.run(measure(options)):
        sys.exit(f"FAILED: {'; '.join(unmet)}")


if __name__ == "__main__":
    main()
