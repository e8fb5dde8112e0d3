// The list of nodes, and one node with what depends on it.

import { h } from "../dom.js";
import * as format from "../format.js";
import { eventsOf, groupBy, podsOf } from "../relations.js";
import {
  badge,
  card,
  cause,
  empty,
  filterBar,
  filtered,
  gapOf,
  nodeLink,
  nothing,
  prose,
  table,
  unavailable,
  worstFirst,
} from "../widgets.js";
import { eventList, noEvents } from "./events.js";
import { poolSummary } from "./pools.js";
import { volumeTable } from "./volumes.js";

export function nodesView(page) {
  const { nodes, pools, volumes } = page.overview;
  const byNode = (items) => {
    const groups = groupBy(items, (item) => item.node);
    return (node) => groups.get(node.name) ?? [];
  };
  const poolsOn = byNode(pools);
  const replicasOn = byNode(volumes.flatMap((volume) => volume.replicas));
  const usesOn = byNode(volumes.flatMap((volume) => podsOf(page, volume).map(({ node }) => ({ node, volume }))));
  const poolNames = (node) => poolsOn(node).map((pool) => pool.name);
  const row = (node) =>
    h(
      "tr",
      { key: node.name },
      h("td", nodeLink(node.name), cause(node.cause)),
      h("td", badge(node.state)),
      h("td", node.zone ?? format.UNKNOWN),
      h("td", poolNames(node).join(", ") || "None"),
      h("td.number", gapOf(page, "replicas") ? format.UNKNOWN : replicasOn(node).length),
      h("td.number", page.users ? new Set(usesOn(node).map((use) => use.volume)).size : format.UNKNOWN),
    );
  const texts = (node) => [node.name, node.state, node.zone, poolNames(node)];
  const draw = (found) => table(["Node", "State", "Zone", "Pools", ">Replicas", ">Volumes in use"], found, row);
  return [
    filterBar(page, "Nodes", "Filter by name, state, zone or pool"),
    h(
      "section.card",
      nodes.length > 0
        ? filtered(page, worstFirst(nodes), texts, draw)
        : nothing(page, "nodes", "Kubernetes nodes with a pool or an attached volume appear here."),
    ),
    gaps(page),
  ];
}

export function nodeView(page) {
  const back = h("a", { href: "#/nodes" }, "All nodes");
  const isHere = (object) => object.node === page.node;
  // The overview lacks a node that only mounts in-tree volumes.
  const hasPods = Object.values(page.users ?? {}).some((pods) => pods.some(isHere));
  const unlisted = hasPods && { name: page.node, state: "Unknown" };
  const node = page.overview.nodes.find((one) => one.name === page.node) ?? unlisted;
  if (!node) return empty(`Ballast does not use a node “${page.node}”`, back);

  const pools = page.overview.pools.filter(isHere);
  const volumeCard = (heading, partsOf) => {
    const found = page.overview.volumes.filter((volume) => partsOf(volume).some(isHere));
    return found.length > 0 && card(heading, null, volumeTable(page, worstFirst(found, format.title)));
  };
  // The events of a failover belong to pods and volumes, so the messages are searched too.
  const names = new Set([node.name, ...pools.map((pool) => pool.name)]);
  const events = eventsOf(page.overview).filter(
    (event) => names.has(event.object) || event.message.split(/[\s,:;]+/).includes(node.name),
  );
  return [
    h("div.toolbar", h("div", h("div.heading", h("h1", node.name), badge(node.state)), h("p.muted", node.zone)), back),
    node.cause && h("section.card.cause", h("p", prose(node.cause))),
    pools.length > 0 && card("Pools", null, poolSummary(pools)),
    card("Events", null, events.length > 0 ? eventList(page, events) : noEvents(page)),
    volumeCard("Volumes that its pods use", (volume) => podsOf(page, volume)),
    volumeCard("Volumes with a replica here", (volume) => volume.replicas),
    gaps(page),
  ];
}

function gaps(page) {
  return unavailable(["nodes", "pods", "replicas"].map((what) => gapOf(page, what)).filter(Boolean));
}
