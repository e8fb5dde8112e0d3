// Parts that several views share.

import { h } from "./dom.js";
import * as format from "./format.js";

/** Longer tables are cut, with a note. */
const MAX_ROWS = 300;

/** The same for the collapsed part of a list. */
const MAX_COLLAPSED = 50;

const CIRCLE = "M8 1.5a6.5 6.5 0 1 0 0 13a6.5 6.5 0 0 0 0-13z";

/** Each tone has a shape of its own, so that no state depends on colour. */
const ICONS = {
  good: `${CIRCLE}M5.2 8.2l2 2l3.6-4`,
  busy: "M13.5 6.5a5.7 5.7 0 0 0-10.5-1.3M2.5 9.5a5.7 5.7 0 0 0 10.5 1.3M2.5 2v3.5h3.5M13.5 14v-3.5h-3.5",
  warn: "M8 2l6.5 11.5h-13zM8 6.5v3M8 11.5v.1",
  bad: "M5.3 1.5h5.4l3.8 3.8v5.4l-3.8 3.8h-5.4l-3.8-3.8v-5.4zM5.8 5.8l4.4 4.4M10.2 5.8l-4.4 4.4",
  wait: `${CIRCLE}M8 4.5v3.5l2.2 1.5`,
  unknown: `${CIRCLE}M6.2 6.3a1.8 1.8 0 1 1 2.6 1.6q-.8.4-.8 1.3M8 11.4v.1`,
  note: `${CIRCLE}M8 7.5v3.5M8 5v.1`,
};

/** States from worst to best, with their tones. */
const TONES = new Map([
  ["Critical", "bad"],
  ["Offline", "bad"],
  ["Failed", "bad"],
  ["Full", "bad"],
  ["Degraded", "warn"],
  ["Nearly full", "warn"],
  ["Unknown", "unknown"],
  ["Rebuilding", "busy"],
  ["Running", "busy"],
  ["Pending", "wait"],
  ["Deleting", "wait"],
  ["Healthy", "good"],
  ["Completed", "good"],
  ["Ready", "good"],
]);

export function tone(state) {
  return TONES.get(state) ?? "unknown";
}

/** The state of an object, unless a lack of free space is the worse news. */
export function condition({ state, read_only: isFull, nearly_full: isNearlyFull }) {
  if (isFull && state !== "Offline") return "Full";
  return isNearlyFull && state === "Healthy" ? "Nearly full" : state;
}

/** Problems first, then by name. */
export function worstFirst(objects, name = (object) => object.name) {
  const states = [...TONES.keys()];
  const rank = (object) => states.indexOf(condition(object));
  const collator = new Intl.Collator("en", { numeric: true });
  return objects
    .map((object) => ({ object, rank: rank(object), name: name(object) }))
    .sort((a, b) => a.rank - b.rank || collator.compare(a.name, b.name))
    .map(({ object }) => object);
}

export function icon(shape) {
  return h("svg.icon", { class: shape, viewBox: "0 0 16 16", "aria-hidden": "true" }, h("path", { d: ICONS[shape] }));
}

export function badge(state) {
  return h("span.badge", { class: tone(state) }, icon(tone(state)), state);
}

/** A bar for a percentage. Without one it shows activity of unknown extent. */
export function meter(percent, label, shade = "") {
  const isKnown = Number.isFinite(percent);
  const value = isKnown ? Math.min(100, Math.round(percent)) : null;
  return h(
    "div.meter",
    { class: isKnown ? shade : "indeterminate", role: "progressbar", "aria-label": label, "aria-valuenow": value },
    h("div", { style: { width: `${isKnown ? Math.min(100, percent) : 100}%` } }),
  );
}

/** Used and total space, as text above a bar. */
export function usage(used, total, shade) {
  if (used === null && total === null) return h("div.muted", "Capacity unknown");
  const text = h("div.nowrap", format.bytes(used), h("span.muted", ` of ${format.bytes(total)}`));
  return h("div.usage", text, used !== null && total > 0 && meter((100 * used) / total, "Space used", shade));
}

/** A message, with its commands set as code. The period after one is dropped, or it could get a line of its own. */
export function prose(text) {
  const parts = text.split(/`((?:kubectl|ballast|helm) [^`\n]*)`\.?/);
  return parts.map((part, index) => (index % 2 ? command(part) : part));
}

/** A command is never wrapped: it scrolls if it is too wide, and one click selects all of it. */
export function command(text) {
  return h("code.command", text);
}

export function advice(text) {
  return text && h("div.muted", prose(text));
}

/** Why the object in a row is not healthy; nothing if it is. */
export function cause(text) {
  return text && h("div.muted.small", prose(text));
}

export function card(heading, aside, ...body) {
  return h("section.card", { key: heading }, h("header", h("h2", heading), aside), body);
}

export function empty(heading, ...hint) {
  return h("div.empty", h("strong", heading), h("p.muted", hint));
}

/** Why a list could not be read, for the cluster or for the volume that is shown. */
export function gapOf(page, what) {
  return page.overview.gaps.find((gap) => gap.what === what || gap.what === `${what} of ${page.volume}`);
}

/** The empty state of a list, which says so if the list could not be read. */
export function nothing(page, what, ...hint) {
  const gap = gapOf(page, what);
  return gap ? empty(`Cannot list ${what}`, gap.why) : empty(`No ${what}`, hint);
}

/** Lists the `gaps` of an overview; nothing if there is none. */
export function unavailable(gaps) {
  const row = (gap) => h("li", h("strong", gap.what), ` ${gap.why}`);
  return gaps.length > 0 && card("Not available", null, h("ul.rows", gaps.map(row)));
}

/** A heading that starts with ">" is aligned right. On a narrow screen, each cell shows its own heading. */
export function table(headings, items, row) {
  const heading = (text) => h("th", { scope: "col", class: text.startsWith(">") && "number" }, text.replace(">", ""));
  const labelled = (item) => {
    const { attributes, children } = row(item);
    const cell = (old, index) =>
      h("td", { ...old.attributes, "data-label": headings[index].replace(">", "") }, h("div", old.children));
    return h("tr", attributes, children.map(cell));
  };
  const rows = h("tbody", items.slice(0, MAX_ROWS).map(labelled));
  return [
    h("div.scroll", h("table", h("thead", h("tr", headings.map(heading))), rows)),
    items.length > MAX_ROWS && h("p.more", `Showing the first ${MAX_ROWS} of ${items.length}.`),
  ];
}

/** A list that shows `count` items, and more on request. */
export function collapsed(selector, items, count, draw) {
  const limit = count + MAX_COLLAPSED;
  return [
    h(selector, items.slice(0, count).map(draw)),
    items.length > count &&
      h(
        "details",
        h("summary", `${items.length - count} more`),
        h(selector, items.slice(count, limit).map(draw)),
        items.length > limit && h("p.muted", `Showing the first ${limit} of ${items.length}.`),
      ),
  ];
}

/** The heading of a page with a filter box. */
export function filterBar(page, heading, placeholder) {
  const oninput = (event) => page.update({ filter: event.target.value });
  const box = h("input", {
    id: "filter",
    type: "search",
    maxlength: 256,
    placeholder,
    "aria-label": placeholder,
    oninput,
  });
  return h("div.toolbar", { key: "toolbar" }, h("h1", heading), box);
}

/** Draws the items whose `texts` contain every word of the filter. */
export function filtered(page, items, texts, draw) {
  const words = page.filter.toLowerCase().split(/\s+/);
  const found = items.filter((item) => {
    const text = texts(item).flat().join(" ").toLowerCase();
    return words.every((word) => text.includes(word));
  });
  return found.length > 0 ? draw(found) : empty("No matches", `Nothing here contains “${page.filter}”.`);
}

export function ago(page, timeMs) {
  if (timeMs === null) return format.UNKNOWN;
  return h(
    "span.nowrap",
    { title: new Date(timeMs).toLocaleString() },
    `${format.duration((page.now - timeMs) / 1000)} ago`,
  );
}

export function volumeHref(volume) {
  return `#/volumes/${encodeURIComponent(volume.name)}`;
}

export function volumeLink(volume) {
  return h("a.name", { href: volumeHref(volume) }, format.title(volume));
}

export function nodeLink(name) {
  return h("a.name", { href: `#/nodes/${encodeURIComponent(name)}` }, name);
}

export function role(replica) {
  if (replica.witness) return "witness";
  return replica.leader ? "leader" : null;
}

/** A replica in a small space: its state, `label` and its role. */
export function replicaChip(replica, label) {
  const details = [replica.pool, replica.state, replica.cause].filter(Boolean).join(": ");
  return h(
    "li.chip",
    { class: tone(replica.state), title: details },
    icon(tone(replica.state)),
    h("span", label),
    role(replica) && h("small", role(replica)),
    // A touch screen has no tooltip.
    h(replica.state === "Healthy" ? "span.unseen" : "small.state", replica.state),
  );
}
