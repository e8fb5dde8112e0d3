// A volume's rewind window: its writes and trims, and the commands for a chosen second.
//
// `page.zoom` is null while the whole window is shown. Otherwise it has the first second on the chart, and
// the `timeline` or an `error` once the request has ended.

import { h } from "../dom.js";
import * as format from "../format.js";
import { card, command } from "../widgets.js";

const MIN_ZOOMED_SECONDS = 60;

const clock = (second) => new Date(second * 1000).toLocaleTimeString();
const rate = (bytes) => `${format.bytes(bytes)}/s`;
const button = (label, onclick) => h("button", { type: "button", key: label, onclick }, label);

/** A bar of the whole window fits, with a margin on both sides. */
const zoomedSeconds = (page) => Math.max(MIN_ZOOMED_SECONDS, Math.ceil(1.5 * page.rewind.interval_s));

function summary({ available, paused, shortened, frozen, used_bytes: used, window_s: length }) {
  const seconds = available.reduce((sum, [first, last]) => sum + last - first, 0);
  const facts = [`${format.duration(seconds)} of ${format.duration(length)}`, format.bytes(used)];
  const text = [...facts, shortened && "shortened for lack of space", paused && `paused: ${paused}`].filter(Boolean).join(" · ");
  return h("span.muted", frozen && [h("strong.frozen", "Frozen"), " · "], text);
}

/** Turns a timeline into one bar for each of `count` seconds. */
function zoomed({ available, seconds }, start, count) {
  const bars = Array.from({ length: count }, () => ({ written: 0, trimmed: 0 }));
  for (const second of seconds) {
    const bar = bars[second.time_s - start];
    if (!bar) continue;
    bar.written += second.written_bytes;
    bar.trimmed += second.trimmed_bytes;
  }
  return { start, interval: 1, bars, available };
}

function series(page) {
  if (page.zoom?.timeline) return zoomed(page.zoom.timeline, page.zoom.start, zoomedSeconds(page));
  const { available, interval_s: interval, now_s: now, written_bytes: written, trimmed_bytes: trimmed } = page.rewind;
  const start = (Math.floor(now / interval) + 1 - written.length) * interval;
  const bars = written.map((bytes, at) => ({ written: bytes, trimmed: trimmed[at] ?? 0 }));
  return { start, interval, bars, available };
}

/** Shows single seconds around the bar that starts at `moment`. */
function zoomIn(page, moment) {
  const start = moment - Math.floor((zoomedSeconds(page) - page.rewind.interval_s) / 2);
  page.zoomIn(start, moment);
}

function chart(page, { start, interval, bars, available }) {
  const end = start + bars.length * interval;
  const x = (second) => Math.min(100, Math.max(0, (100 * (second - start)) / (end - start))).toFixed(2);
  const top = Math.max(1, ...bars.map((bar) => bar.written + bar.trimmed));
  const box = (from, to, height) => `M${x(from)} 100V${(100 - height).toFixed(2)}H${x(to)}V100z`;
  // The smallest change stays visible beside the largest.
  const height = (bytes) => bytes && Math.max(2, (100 * bytes) / top);
  const path = (bytes) =>
    bars.map((bar, at) => box(start + at * interval, start + (at + 0.8) * interval, height(bytes(bar)))).join("");
  const onclick = (event) => {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    const moment = start + interval * Math.floor((bars.length * (event.clientX - left)) / width);
    if (page.zoom?.timeline) page.update({ moment });
    else zoomIn(page, moment);
  };
  const svg = h(
    "svg",
    { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": "Writes and trims" },
    h("path.history", { d: available.map(([first, last]) => box(first, last + 1, 100)).join("") }),
    h("path.grid", { d: "M0 0H100M0 100H100" }),
    h("path.trims", { d: path((bar) => bar.trimmed && bar.written + bar.trimmed) }),
    h("path.bars", { d: path((bar) => bar.written) }),
    page.moment >= start && page.moment < end && h("path.cursor", { d: `M${x(page.moment)} 0V100` }),
  );
  return h(
    "div.chart",
    h("div.y-axis", top > 1 && [rate(top / interval), "0"].map((tick) => h("span", tick))),
    h("div.plot.rewind", { onclick }, svg),
    h("div.x-axis", h("span", clock(start)), h("span", clock(end))),
  );
}

function controls(page, { start, interval, bars }) {
  const legend = h("div.legend", h("span.write", h("i"), "Written"), h("span.warn", h("i"), "Trimmed"));
  if (!page.zoom?.timeline) {
    const totals = bars.map((bar) => bar.written + bar.trimmed);
    const busiest = start + interval * totals.lastIndexOf(Math.max(...totals));
    const zoom = button("Zoom in", () => zoomIn(page, page.moment ?? busiest));
    return h("div.controls", legend, zoom);
  }
  const move = (seconds) => () => {
    const moment = page.moment + seconds;
    const isVisible = moment >= start && moment < start + bars.length;
    page.update({ moment, zoom: { ...page.zoom, start: isVisible ? start : start + seconds } });
  };
  return h(
    "div.controls",
    legend,
    button("−1 min", move(-60)),
    button("−1 s", move(-1)),
    button("+1 s", move(1)),
    button("+1 min", move(60)),
    button("Zoom out", () => page.update({ zoom: null })),
  );
}

function suggestion(page, purpose, flags) {
  return page.rewindCommand && h("p", h("span.block", purpose), command(`${page.rewindCommand} ${flags}`));
}

function selection(page, { start, interval, bars, available }) {
  const { moment } = page;
  if (moment === null) return h("p", "The shaded time can be restored. Select a bar to zoom in on its seconds.");
  if (moment > page.zoom?.timeline?.now_s) return h("p", `To load ${clock(moment)}, zoom out and in again.`);
  if (!available.some(([first, last]) => first <= moment && moment <= last))
    return h("p", `The history does not include ${clock(moment)}.`);
  const time = new Date(moment * 1000).toISOString().replace(".000Z", "Z");
  const bar = interval === 1 && bars[moment - start];
  const changes = bar && `: ${format.bytes(bar.written)} written, ${format.bytes(bar.trimmed)} trimmed`;
  return [
    h("p", h("strong", clock(moment)), changes),
    suggestion(page, "Open the state before this second as a clone:", `--open ${time}`),
    suggestion(page, "Rewind the volume to that state:", `--to ${time}`),
  ];
}

export function rewindCard(page) {
  const { rewind, zoom } = page;
  const shown = series(page);
  const notes = [
    zoom && !zoom.timeline && h("p", zoom.error ? `Cannot load single seconds: ${zoom.error}` : "Loading…"),
    selection(page, shown),
    rewind.frozen
      ? suggestion(page, "No history expires until you release it:", "--release")
      : suggestion(page, "After an accident, first keep the history from expiring:", "--freeze"),
  ];
  const body = h("div", controls(page, shown), chart(page, shown), h("div.muted.hint", notes));
  return card("Rewind", summary(rewind), body);
}
