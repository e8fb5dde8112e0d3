// The list of volumes, with the place of each replica.

import { isCurrent } from "../chart.js";
import { h } from "../dom.js";
import * as format from "../format.js";
import { podsOf } from "../relations.js";
import {
  badge,
  cause,
  command,
  condition,
  filterBar,
  filtered,
  nothing,
  replicaChip,
  table,
  usage,
  volumeLink,
  worstFirst,
} from "../widgets.js";

export function volumesView(page) {
  const volumes = worstFirst(page.overview.volumes, format.title);
  const texts = (volume) => [
    [format.title(volume), volume.name, volume.state, condition(volume)],
    volume.replicas.flatMap((replica) => [replica.pool, replica.node]),
    podsOf(page, volume).flatMap((pod) => [pod.name, pod.node]),
  ];
  return [
    filterBar(page, "Volumes", "Filter by name, state, pod, pool or node"),
    h(
      "section.card",
      volumes.length > 0 ? filtered(page, volumes, texts, (found) => volumeTable(page, found)) : noVolumes(page),
    ),
  ];
}

export function noVolumes(page) {
  const hint = page.overview.namespace
    ? "Create a PersistentVolumeClaim with a Ballast StorageClass."
    : ["Create one with ", command("ballast volume create NAME SIZE"), "."];
  return nothing(page, "volumes", hint);
}

export function volumeTable(page, volumes) {
  const row = (volume) => {
    const latest = page.io.latest[volume.name];
    const place = (replica) => replica.node ?? replica.pool;
    const replicas = [...volume.replicas].sort((a, b) => place(a).localeCompare(place(b), "en", { numeric: true }));
    return h(
      "tr",
      { key: volume.name, "data-volume": volume.name },
      h("td", volumeLink(volume), cause(volume.cause)),
      h("td", badge(condition(volume))),
      page.users && h("td", usedBy(podsOf(page, volume))),
      h(
        "td",
        h(
          "ul.chips",
          replicas.map((replica) => replicaChip(replica, place(replica))),
        ),
      ),
      h("td", usage(volume.used_bytes, volume.size_bytes)),
      h("td.number", format.iops(isCurrent(page, latest) ? latest.read.iops + latest.write.iops : null)),
    );
  };
  const headings = ["Volume", "State", page.users && "Used by", "Replicas", "Allocated", ">IOPS"];
  return table(headings.filter(Boolean), volumes, row);
}

function usedBy([first, ...others]) {
  if (!first) return h("span.muted", "No pod");
  return [first.name, h("div.muted.small", others.length > 0 ? `and ${others.length} more` : first.node)];
}
