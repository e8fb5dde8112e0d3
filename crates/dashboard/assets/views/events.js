// Recent events.

import { h } from "../dom.js";
import * as format from "../format.js";
import { eventsOf, groupBy } from "../relations.js";
import { ago, filterBar, filtered, icon, nothing, prose, volumeLink } from "../widgets.js";

/** An event that this many volumes share is shown once. */
const MIN_GROUP = 3;

export function eventsView(page) {
  const events = eventsOf(page.overview);
  const texts = (event) => [
    event.kind,
    event.volume && format.title(event.volume),
    format.qualified(event.namespace, event.object),
    event.reason,
    event.message,
    event.warning ? "warning" : "",
  ];
  return [
    filterBar(page, "Events", "Filter by object, message or “warning”"),
    h(
      "section.card",
      events.length > 0 ? filtered(page, events, texts, (found) => eventList(page, found)) : noEvents(page),
    ),
  ];
}

export function noEvents(page) {
  return nothing(page, "events", "Changes of state appear here.");
}

/** Keeps the newest of the events that many volumes share, with the number of the `others`. */
function fold(events) {
  const keyOf = (event) => (event.volume ? `${event.reason} ${event.message}` : event);
  const groups = groupBy(events, keyOf);
  const sizes = new Map([...groups].map(([key, group]) => [key, new Set(group.map((one) => one.volume)).size]));
  return events.flatMap((event) => {
    const key = keyOf(event);
    if (sizes.get(key) < MIN_GROUP) return [event];
    return groups.get(key)[0] === event ? [{ ...event, count: 1, others: sizes.get(key) - 1 }] : [];
  });
}

function subject({ kind, namespace, object, volume, others }) {
  if (!volume) return h("span.name", { title: kind }, format.qualified(namespace, object));
  return h(
    "span",
    { title: `${kind} ${object}` },
    volumeLink(volume),
    others ? ` and ${others} more volumes` : object !== volume.name && ` (${object.slice(volume.name.length + 1)})`,
  );
}

/** `events` come from `eventsOf`. */
export function eventList(page, events, limit = Infinity) {
  const row = (event) =>
    h(
      "li.event",
      icon(event.warning ? "warn" : "note"),
      h(
        "div",
        event.warning && h("span.unseen", "Warning: "),
        subject(event),
        ` ${event.reason}`,
        event.count > 1 && ` (${event.count} times)`,
        event.message && h("span.muted", " · ", prose(event.message)),
      ),
      h("span.muted.small", ago(page, event.time_ms)),
    );
  return h("ul.rows", fold(events).slice(0, limit).map(row));
}
