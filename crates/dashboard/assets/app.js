// Polls the server, follows the address, and draws the page.

import { patch } from "./dom.js";
import { frame } from "./frame.js";
import { backupsView, snapshotsView } from "./views/backups.js";
import { eventsView } from "./views/events.js";
import { nodeView, nodesView } from "./views/nodes.js";
import { overviewView } from "./views/overview.js";
import { poolsView } from "./views/pools.js";
import { volumeView } from "./views/volume.js";
import { volumesView } from "./views/volumes.js";
import { empty } from "./widgets.js";

const POLL_MS = 1000;
const REQUEST_TIMEOUT_MS = 10_000;
/** Longer than the server waits for a timeline. */
const TIMELINE_TIMEOUT_MS = 35_000;
/** Older data is stale even if nothing has failed. */
const STALE_MS = 15_000;

const VIEWS = new Map([
  ["", overviewView],
  ["volumes", volumesView],
  ["pools", poolsView],
  ["nodes", nodesView],
  ["backups", backupsView],
  ["snapshots", snapshotsView],
  ["events", eventsView],
]);

const prefersDark = matchMedia("(prefers-color-scheme: dark)");

/** The choices that end when the user leaves a page. */
const UNSELECTED = { filter: "", pointer: null, moment: null, zoom: null };
/** What the user has chosen. */
const ui = { ...route(), ...UNSELECTED, theme: storage((store) => store.getItem("theme")) };
/** The last response, when it arrived, and for which volume. */
let last = null;
/** Why the last request failed. */
let failure = null;
let polling = false;

/** Local storage throws if the browser blocks it. The theme then lasts until the page is closed. */
function storage(use) {
  try {
    return use(localStorage);
  } catch {
    return null;
  }
}

function route() {
  const [, section = "", encoded = ""] = location.hash.split("/");
  let name = encoded;
  try {
    name = decodeURIComponent(encoded);
  } catch {
    // A malformed name is shown as an object that does not exist.
  }
  const nameIn = (list) => (section === list && name ? name.slice(0, 253) : null);
  return { section: VIEWS.has(section) ? section : "", volume: nameIn("volumes"), node: nameIn("nodes") };
}

function update(changes) {
  Object.assign(ui, changes);
  draw();
}

/** Loads the seconds of the volume's rewind window, to show those from `start` on. */
async function zoomIn(start, moment) {
  const zoom = { start };
  update({ zoom, moment });
  try {
    const options = { headers: { "X-Requested-With": "ballast" }, signal: AbortSignal.timeout(TIMELINE_TIMEOUT_MS) };
    const response = await fetch(`api/timeline?${new URLSearchParams({ volume: ui.volume })}`, options);
    if (!response.ok) throw new Error(await response.text());
    zoom.timeline = await response.json();
  } catch (error) {
    zoom.error = error.message;
  }
  draw();
}

function isDark() {
  return ui.theme ? ui.theme === "dark" : prefersDark.matches;
}

function toggleTheme() {
  update({ theme: isDark() ? "light" : "dark" });
  storage((store) => store.setItem("theme", ui.theme));
}

/** Why the data on the page is not current, or null if it is. */
function staleness(ageMs) {
  if (failure)
    return { heading: "The dashboard server is not responding.", detail: `Check that it still runs (${failure}).` };
  if (last?.state.error) return { heading: "The cluster is unreachable.", detail: last.state.error };
  if (ageMs > STALE_MS) return { heading: "The data is out of date.", detail: "Waiting for the cluster to respond." };
  return null;
}

function content(page) {
  if (!page.overview) return empty(page.stale ? "No data" : "Connecting…", "This page updates by itself.");
  try {
    if (page.node !== null) return nodeView(page);
    return page.volume === null ? VIEWS.get(page.section)(page) : volumeView(page);
  } catch (error) {
    // Otherwise the last picture would stay, and look current.
    reportError(error);
    return empty("Cannot display the data", "Reload the page; Ballast may have been upgraded.");
  }
}

function draw() {
  const elapsedMs = last ? Date.now() - last.receivedMs : 0;
  const ageMs = (last?.state.age_ms ?? 0) + Math.abs(elapsedMs);
  const io = last?.state.io;
  const page = {
    ...ui,
    overview: last?.state.overview,
    users: last?.state.users,
    io: last?.volume === ui.volume ? io : { ...io, points: [] },
    rewind: last?.volume === ui.volume ? last.state.rewind : null,
    rewindCommand: last?.state.rewind_command,
    nfsServer: last?.volume === ui.volume ? last.state.nfs_server : null,
    now: (last?.state.now_ms ?? 0) + elapsedMs,
    stale: staleness(ageMs),
    dark: isDark(),
    ageMs,
    update,
    zoomIn,
    toggleTheme,
  };
  document.documentElement.dataset.theme = page.dark ? "dark" : "light";
  // A hidden page does not poll, so its tab makes no claim.
  const health = page.stale ? "Not live" : page.overview?.health;
  document.title = health && !document.hidden ? `${health} · Ballast` : "Ballast";
  patch(document.getElementById("app"), frame(page, content(page)));
}

async function poll() {
  if (polling || document.hidden) return;
  polling = true;
  const { volume } = ui;
  try {
    const { overview, users, revision: known } = last?.state ?? {};
    const query = String(new URLSearchParams({ ...(volume && { volume }), ...(known && { known }) }));
    const url = query ? `api/state?${query}` : "api/state";
    const response = await fetch(url, { signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
    if (!response.ok) throw new Error(`HTTP ${response.status}`);
    const state = await response.json();
    if (state.revision === known) Object.assign(state, { overview, users });
    last = { state, receivedMs: Date.now(), volume };
    failure = null;
  } catch (error) {
    failure = error.message;
  }
  polling = false;
  draw();
}

/** Draws first, so that data ages on the page while a request hangs. */
function refresh() {
  poll();
  draw();
}

addEventListener("hashchange", () => {
  Object.assign(ui, route(), UNSELECTED);
  refresh();
  scrollTo(0, 0);
});
addEventListener("keydown", (event) => {
  const box = document.getElementById("filter");
  if (event.key === "/" && box && event.target !== box) {
    event.preventDefault();
    box.focus();
  }
});
document.addEventListener("visibilitychange", refresh);
prefersDark.addEventListener("change", draw);
setInterval(() => document.hidden || refresh(), POLL_MS);
refresh();
