// What surrounds every view: the navigation, and the banner for data that cannot be trusted.

import { h } from "./dom.js";
import * as format from "./format.js";
import { icon } from "./widgets.js";

const SECTIONS = [
  ["", "Overview"],
  ["volumes", "Volumes"],
  ["pools", "Pools"],
  ["nodes", "Nodes"],
  ["backups", "Backups"],
  ["snapshots", "Snapshots"],
  ["events", "Events"],
];

export function frame(page, content) {
  const link = ([section, name]) =>
    h("a", { href: `#/${section}`, "aria-current": section === page.section && "page" }, name);
  // Local mode has no nodes.
  const sections = SECTIONS.filter(([section]) => section !== "nodes" || page.overview?.namespace);
  const themeLabel = `Switch to the ${page.dark ? "light" : "dark"} theme`;
  const top = h(
    "header.top",
    h(
      "div.brand",
      h("img", { src: "logo.svg", alt: "" }),
      h("strong", "Ballast"),
      h("span.muted", page.overview?.cluster),
    ),
    h("nav", { "aria-label": "Sections" }, sections.map(link)),
    page.overview && h("span.live", { class: page.stale ? "unknown" : "good" }, page.stale ? "Not live" : "Live"),
    h(
      "button.theme",
      { type: "button", title: themeLabel, "aria-label": themeLabel, onclick: page.toggleTheme },
      h(
        "svg.icon",
        { viewBox: "0 0 16 16", "aria-hidden": "true" },
        h("circle", { cx: 8, cy: 8, r: 6 }),
        h("path", { d: "M8 2a6 6 0 0 1 0 12z", fill: "currentColor" }),
      ),
    ),
  );
  // A new key for each route gives it an empty filter box.
  const main = h("main", { key: `${page.section}/${page.volume}`, class: page.stale && "stale" }, content);
  return [top, banner(page), main].filter(Boolean);
}

function banner({ stale, overview, ageMs }) {
  if (!stale) return null;
  // The age is outside the alert, which a screen reader repeats at each change.
  return h(
    "div.banner",
    { id: "banner", key: "banner" },
    icon("warn"),
    h("div", { role: "alert" }, h("strong", stale.heading), " ", stale.detail),
    overview && h("span.nowrap", `Showing data from ${format.duration(ageMs / 1000)} ago`),
  );
}
