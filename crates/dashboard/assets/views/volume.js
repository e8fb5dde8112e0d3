// One volume, and the progress of rebuilds.

import { charts } from "../chart.js";
import { h } from "../dom.js";
import * as format from "../format.js";
import { eventsOf, podsOf } from "../relations.js";
import {
  advice,
  badge,
  card,
  cause,
  condition,
  empty,
  meter,
  nodeLink,
  nothing,
  prose,
  role,
  table,
  volumeLink,
} from "../widgets.js";
import { backupTable, noBackups, noSnapshots, snapshotTable, snapshotsOf } from "./backups.js";
import { eventList, noEvents } from "./events.js";
import { rewindCard } from "./rewind.js";

export function volumeView(page) {
  const back = h("a", { href: "#/volumes" }, "All volumes");
  const volume = page.overview.volumes.find((one) => one.name === page.volume);
  if (!volume) return empty(`There is no volume “${page.volume}”`, back);

  const isClaim = (namespace, name) => namespace === volume.namespace && name === (volume.pvc ?? volume.name);
  const backups = page.overview.backups.filter((backup) => isClaim(backup.namespace, backup.source));
  const events = eventsOf(page.overview).filter(
    (event) => event.volume === volume || event.object === volume.name || isClaim(event.namespace, event.object),
  );
  const snapshots = snapshotsOf([volume]);
  const facts = [
    volume.pvc && volume.name,
    `${format.bytes(volume.used_bytes)} of ${format.bytes(volume.size_bytes)} allocated`,
    page.nfsServer && `NFS server: ${page.nfsServer}`,
  ];
  return [
    h(
      "div.toolbar",
      h(
        "div",
        h("div.heading", h("h1", format.title(volume)), badge(condition(volume))),
        h("p.muted", facts.filter(Boolean).join(" · ")),
      ),
      back,
    ),
    volume.cause && h("section.card.cause", h("p", prose(volume.cause)), advice(volume.next_step)),
    rebuilds([volume], Infinity),
    charts(page),
    page.rewind && rewindCard(page),
    volume.pvc && card("Used by", null, podTable(page, podsOf(page, volume))),
    card("Replicas", null, replicaTable(volume)),
    card("Snapshots", null, snapshots.length > 0 ? snapshotTable(page, snapshots) : noSnapshots(page)),
    card("Backups", null, backups.length > 0 ? backupTable(page, backups) : noBackups(page)),
    card("Events", null, events.length > 0 ? eventList(page, events) : noEvents(page)),
  ];
}

function podTable(page, pods) {
  const row = (pod) => h("tr", h("td.name", pod.name), h("td", pod.node ? nodeLink(pod.node) : "Not scheduled"));
  return pods.length > 0 ? table(["Pod", "Node"], pods, row) : nothing(page, "pods");
}

function replicaTable({ replicas }) {
  const hasLeader = replicas.some((replica) => replica.leader);
  const hasNodes = replicas.some((replica) => replica.node);
  const row = (replica) =>
    h(
      "tr",
      h("td.name", replica.pool),
      hasNodes && h("td", replica.node ? nodeLink(replica.node) : format.UNKNOWN),
      h("td", badge(replica.state), cause(replica.cause)),
      h("td", role(replica) ?? (hasLeader && replica.state === "Healthy" ? "follower" : format.UNKNOWN)),
      h("td.number", format.bytes(replica.used_bytes)),
    );
  return table(["Pool", hasNodes && "Node", "State", "Role", ">Allocated"].filter(Boolean), replicas, row);
}

/** A card with up to `limit` replicas that are being rebuilt; nothing if there is none. */
export function rebuilds(volumes, limit) {
  const all = volumes.flatMap((volume) =>
    volume.replicas.filter((replica) => replica.state === "Rebuilding").map((replica) => ({ volume, replica })),
  );
  const row = ({ volume, replica }) => {
    const { percent = null, remaining_bytes: remaining = null, eta_seconds: eta = null } = replica.rebuild ?? {};
    const left = [
      remaining !== null && format.bytes(remaining),
      eta !== null && `about ${format.duration(eta)}`,
    ].filter(Boolean);
    return h(
      "li.rebuild",
      { key: `${volume.name} ${replica.pool}` },
      h(
        "div",
        volumeLink(volume),
        h("span.muted", " to "),
        replica.pool,
        replica.node && h("span.muted", ` on ${replica.node}`),
      ),
      meter(percent, `Rebuild of ${format.title(volume)}`),
      h(
        "div.number",
        h("strong", percent === null ? "Catching up" : `${percent}%`),
        left.length > 0 && h("span.muted", ` · ${left.join(", ")} left`),
      ),
    );
  };
  const rest = all.length > limit && h("a", { href: "#/volumes" }, `${all.length - limit} more`);
  return all.length > 0 && card("Rebuilds", rest, h("ul.rows", all.slice(0, limit).map(row)));
}
