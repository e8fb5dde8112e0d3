// The first page: health at a glance.

import { charts, isCurrent } from "../chart.js";
import { h } from "../dom.js";
import * as format from "../format.js";
import { eventsOf } from "../relations.js";
import {
  advice,
  ago,
  card,
  collapsed,
  condition,
  gapOf,
  icon,
  meter,
  nothing,
  prose,
  tone,
  unavailable,
  worstFirst,
} from "../widgets.js";
import { eventList, noEvents } from "./events.js";
import { poolSummary } from "./pools.js";
import { rebuilds } from "./volume.js";
import { noVolumes, volumeTable } from "./volumes.js";

/** Rows of each list that fit this page. */
const ROWS = 5;

const SUMMARIES = {
  Healthy: "All volumes and pools are healthy.",
  Degraded: "Something needs attention.",
  Critical: "A volume is offline or refuses writes.",
  Unknown: "Part of the cluster cannot be seen.",
};

export function overviewView(page) {
  const { volumes, pools, events } = page.overview;
  const reporting = Object.values(page.io.latest).filter((point) => isCurrent(page, point)).length;
  const partial = reporting > 0 && reporting < volumes.length && `${reporting} of ${volumes.length} volumes report`;
  const all = (section, list) =>
    list.length > 0 && h("a", { href: `#/${section}` }, list.length > ROWS ? `View all ${list.length}` : "View all");
  const worstVolumes = worstFirst(volumes, format.title).slice(0, ROWS);
  const worstPools = worstFirst(pools).slice(0, ROWS);
  return [
    health(page),
    tiles(page),
    rebuilds(volumes, ROWS),
    charts(page, partial),
    card("Volumes", all("volumes", volumes), volumes.length > 0 ? volumeTable(page, worstVolumes) : noVolumes(page)),
    h(
      "div.columns",
      { key: "lists" },
      card("Pools", all("pools", pools), pools.length > 0 ? poolSummary(worstPools) : nothing(page, "pools")),
      card(
        "Events",
        all("events", events),
        events.length > 0 ? eventList(page, eventsOf(page.overview), ROWS) : noEvents(page),
      ),
    ),
    // Essential gaps are among the problems.
    unavailable(page.overview.gaps.filter((gap) => !gap.essential)),
  ];
}

function health({ overview, stale }) {
  const state = stale ? "Unknown" : overview.health;
  const problems = stale ? [] : overview.problems;
  const problem = ({ severity, subject, message, next_step: next }) =>
    h("li", icon(tone(severity)), h("div", h("strong", subject), " · ", prose(message), advice(next)));
  return h(
    "section.card.health",
    { key: "health", class: tone(state) },
    h(
      "div.verdict",
      icon(tone(state)),
      h(
        "div",
        h("h1", { id: "health", "aria-live": "polite" }, state),
        h("p.muted", stale ? "What follows is the last known state." : SUMMARIES[state]),
      ),
    ),
    problems.length > 0 && h("div.problems", collapsed("ul", problems, ROWS, problem)),
  );
}

function tiles(page) {
  const { volumes, pools, backups } = page.overview;
  const tile = (section, label, ...content) => {
    const [value, detail] = gapOf(page, section) ? [format.UNKNOWN, `Cannot list ${section}`] : content;
    return h(
      "a.card.tile",
      { href: `#/${section}` },
      h("span.muted", label),
      h("div.value", value),
      h("div.muted", detail),
    );
  };
  const total = (list, field) => list.reduce((sum, object) => sum + (object[field] ?? 0), 0);
  const healthy = (list) => [
    list.filter((one) => condition(one) === "Healthy").length,
    h("small", ` of ${list.length} healthy`),
  ];

  const measured = pools.filter((pool) => pool.capacity_bytes !== null && pool.used_bytes !== null);
  const [used, capacity] = [total(measured, "used_bytes"), total(measured, "capacity_bytes")];
  const partial = measured.length < pools.length ? ` (${measured.length} of ${pools.length} pools)` : "";
  const nodes = new Set(pools.map((pool) => pool.node).filter(Boolean)).size;
  const replicas = format.counted(
    volumes.flatMap((volume) => volume.replicas).filter((one) => !one.witness).length,
    "replica",
  );
  const completed = backups.filter((backup) => backup.state === "Completed");
  const hasBackup = (volume) =>
    completed.some((backup) => backup.namespace === volume.namespace && backup.source === (volume.pvc ?? volume.name));
  const covered = `${volumes.filter(hasBackup).length} of ${format.counted(volumes.length, "volume")} backed up`;
  const snapshots = format.counted(volumes.flatMap((volume) => volume.snapshots).length, "snapshot");
  return h(
    "div.tiles",
    { key: "tiles" },
    tile("volumes", "Volumes", healthy(volumes), `${format.bytes(total(volumes, "size_bytes"))} provisioned`),
    tile("pools", "Pools", healthy(pools), nodes > 0 ? `${replicas} on ${format.counted(nodes, "node")}` : replicas),
    capacity > 0
      ? tile(
          "pools",
          `Raw capacity used${partial}`,
          [format.bytes(used), h("small", ` of ${format.bytes(capacity)}`)],
          meter((100 * used) / capacity, "Raw capacity used"),
        )
      : tile("pools", "Raw capacity used", format.UNKNOWN),
    completed.length > 0
      ? tile(
          "backups",
          "Last backup",
          ago(page, completed.reduce((newest, backup) => Math.max(newest, backup.created_ms), 0) || null),
          `${covered}, ${snapshots}`,
        )
      : tile("backups", "Last backup", "None", snapshots),
  );
}
