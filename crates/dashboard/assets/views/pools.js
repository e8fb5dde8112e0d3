// Pools, with their nodes and the replicas that they hold.

import { h } from "../dom.js";
import * as format from "../format.js";
import { groupBy } from "../relations.js";
import {
  advice,
  badge,
  collapsed,
  condition,
  filterBar,
  filtered,
  nothing,
  prose,
  replicaChip,
  usage,
  volumeHref,
  worstFirst,
} from "../widgets.js";

/** Replicas listed in a pool's card, problems first. */
const MAX_CHIPS = 12;

export function poolsView(page) {
  const { pools, volumes, nodes } = page.overview;
  const placed = volumes.flatMap((volume) => volume.replicas.map((replica) => ({ ...replica, volume })));
  const byPool = groupBy(placed, (replica) => replica.pool);
  const held = (pool) => byPool.get(pool.name) ?? [];
  const texts = (pool) => [
    pool.name,
    pool.node,
    condition(pool),
    held(pool).map((replica) => format.title(replica.volume)),
  ];
  const cards = (found) =>
    h(
      "div.cards",
      found.map((pool) =>
        poolCard(
          pool,
          nodes.find((node) => node.name === pool.node),
          held(pool),
        ),
      ),
    );
  return [
    filterBar(page, "Pools", "Filter by name, state, node or volume"),
    pools.length > 0
      ? filtered(page, worstFirst(pools), texts, cards)
      : nothing(page, "pools", "Volumes need a pool to store their replicas."),
  ];
}

function poolUsage(pool) {
  return usage(pool.used_bytes, pool.capacity_bytes, (pool.read_only && "bad") || (pool.nearly_full && "warn") || "");
}

function poolCard(pool, node, replicas) {
  const place = [
    pool.node,
    node?.zone,
    node && node.state !== "Healthy" && `node ${node.state.toLowerCase()}`,
    ...pool.notes,
  ].filter(Boolean);
  const chip = (replica) =>
    replicaChip(replica, h("a", { href: volumeHref(replica.volume) }, format.title(replica.volume)));
  const sorted = worstFirst(replicas, (replica) => format.title(replica.volume));
  return h(
    "section.card.pool",
    { key: pool.name },
    h(
      "header",
      h("div", h("h2", pool.name), place.length > 0 && h("p.muted", prose(place.join(" · ")))),
      badge(condition(pool)),
    ),
    (pool.cause || pool.next_step) && h("div", prose(pool.cause ?? ""), advice(pool.next_step)),
    poolUsage(pool),
    h("div", h("h3", `Replicas (${replicas.length})`), collapsed("ul.chips", sorted, MAX_CHIPS, chip)),
    pool.devices.length > 0 &&
      h(
        "div",
        h("h3", "Devices"),
        pool.devices.map((path) => h("code.block", path)),
      ),
  );
}

/** One line for each pool. */
export function poolSummary(pools) {
  const row = (pool) =>
    h(
      "li.pool-row",
      h("div", h("span.name", pool.name), pool.node && h("div.muted.small", pool.node)),
      h("div", badge(condition(pool))),
      poolUsage(pool),
    );
  return h("ul.rows", pools.map(row));
}
