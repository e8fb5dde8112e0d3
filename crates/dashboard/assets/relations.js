// Joins the objects of an overview, in time that is linear in their number.

import * as format from "./format.js";

export function groupBy(items, keyOf) {
  const groups = new Map();
  for (const item of items) {
    const key = keyOf(item);
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key).push(item);
  }
  return groups;
}

export function podsOf(page, volume) {
  return (volume.pvc && page.users?.[format.title(volume)]) || [];
}

/** The events. On Kubernetes, each has the `volume` that it is about, if any. */
export function eventsOf({ events, volumes, namespace }) {
  const byName = new Map(volumes.map((volume) => [volume.name, volume]));
  const volumeOf = (event) => {
    if (!namespace || event.namespace !== namespace) return undefined;
    // The names of a volume's replicas and pods start with its own.
    for (let end = event.object.length; end > 0; end = event.object.lastIndexOf("-", end - 1)) {
      const volume = byName.get(event.object.slice(0, end));
      if (volume) return volume;
    }
    return undefined;
  };
  return events.map((event) => ({ ...event, volume: volumeOf(event) }));
}
