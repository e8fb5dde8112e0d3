// Runs in the page. Turns each real response into one of a Kubernetes cluster with `count` volumes.
// The test changes `mock`: `suffix` is appended to every string that a user can influence.

const mock = (window.mock = { count: 100, suffix: "", cause: "2 of 3 replicas are current", ageMs: 0, overrides: {} });
const GIB = 2 ** 30;
const range = (count) => [...Array(count).keys()];

function enlarge(real, now) {
  const text = (value) => value + mock.suffix;
  const place = (index) => ({ pool: text(`fast-${index % 4}`), node: text(`node-${index % 4}`) });
  const see = "See `kubectl -n ballast describe replicasets,pods -l openebs.io/persistent-volume=pvc-0f1b2458-e22d`.";
  const advice = { cause: text(`${mock.cause}. ${see}`), next_step: text(`Check the pool's pod. ${see}`) };
  const volumes = range(mock.count).map((index) => ({
    ...real.volumes[0],
    name: text(`pvc-${index}`),
    pvc: text(`data-${index}`),
    namespace: text(index % 2 ? "analytics" : "shop"),
    cause: null,
    size_bytes: 20 * GIB,
    used_bytes: (index % 19) * GIB,
    replicas: range(3).map((n) => ({ ...real.volumes[0].replicas[0], ...place(index + n), leader: n === 0 })),
    snapshots: [
      {
        name: text("daily"),
        created_ms: now - index * 600_000,
        ready: index > 0,
        size_bytes: 20 * GIB,
        cause: index > 0 ? null : text("waiting"),
      },
    ],
  }));
  const rebuild = { percent: 62, remaining_bytes: 3 * GIB, eta_seconds: 140 };
  for (const [index, state, replica] of [
    [50, "Rebuilding", { rebuild }],
    [70, "Degraded", { state: "Offline" }],
    [90, "Offline", {}],
  ]) {
    Object.assign(volumes[index], advice, { state });
    Object.assign(volumes[index].replicas[1], { state, cause: advice.cause }, replica);
  }
  const pools = range(4).map((index) => ({
    ...real.pools[0],
    name: place(index).pool,
    node: place(index).node,
    capacity_bytes: 1000 * GIB,
    used_bytes: (550 + 90 * index) * GIB,
    devices: [text("/dev/nvme0n1")],
    ...(index === 3 && { ...advice, cause: text("nearly full"), nearly_full: true, notes: [text("cordoned")] }),
  }));
  const backup = (state, index) => ({
    name: text(`nightly-${index}`),
    namespace: text("shop"),
    source: text("data-70"),
    location: text("s3://backups/shop"),
    state,
    cause: state === "Failed" ? text("access denied") : null,
    created_ms: now - index * 86_400_000,
    percent: 40,
    size_bytes: 20 * GIB,
    stored_bytes: state === "Completed" ? GIB : null,
  });
  const problem = (index) => ({
    severity: index === 90 ? "Critical" : "Degraded",
    subject: text(`volume shop/data-${index}`),
    message: text(volumes[index].state),
    next_step: advice.next_step,
  });
  const event = (index) => ({
    time_ms: now - index * 60_000,
    warning: index === 0,
    kind: text("CStorVolume"),
    namespace: "ballast",
    object: volumes[70 - index].name,
    reason: text(index === 0 ? "Degraded" : "Healthy"),
    message: index === 0 ? advice.cause : text("all replicas are current"),
    count: 1 + (index % 2),
  });
  const failover = {
    ...event(8),
    warning: true,
    kind: "Pod",
    namespace: "shop",
    object: text("db-2"),
    reason: "FailedOver",
    message: text("deleted pod shop/db-2, after node node-2 was fenced from its volumes"),
  };
  const ofTarget = { ...event(9), kind: "Pod", object: "pvc-61-target-0", reason: "Started" };
  return {
    ...real,
    cluster: text("production"),
    namespace: "ballast",
    health: "Critical",
    problems: [90, 70, 50].map(problem),
    nodes: pools.map((pool, index) => ({
      name: pool.node,
      state: index === 2 ? "Offline" : "Healthy",
      cause: index === 2 ? text("it stopped responding; failing over shop/db-70; being fenced from shop/data-70") : null,
      zone: text("zone-a"),
    })),
    backups: ["Running", "Completed", "Failed"].map(backup),
    events: [...range(8).map(event), failover, ofTarget],
    pools,
    volumes,
    ...mock.overrides,
  };
}

const realFetch = window.fetch;
window.fetch = async (url, options) => {
  // Each response has a new overview, so that it follows `mock`.
  const state = await (await realFetch(url.replace(/[?&]known=\d+/, ""), options)).json();
  const overview = enlarge(state.overview, state.now_ms);
  const pods = (index) => [{ name: `db-${index}${mock.suffix}`, node: `node-${index % 4}${mock.suffix}` }];
  const users = Object.fromEntries(overview.volumes?.map((one, n) => [`${one.namespace}/${one.pvc}`, pods(n)]) ?? []);
  return Response.json({ ...state, age_ms: mock.ageMs, revision: state.now_ms, overview, users });
};
