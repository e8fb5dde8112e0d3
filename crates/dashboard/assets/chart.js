// The IOPS and latency charts.

import { h } from "./dom.js";
import * as format from "./format.js";
import { card } from "./widgets.js";

const KINDS = [
  ["read", "Read"],
  ["write", "Write"],
];
const MINUTE_MS = 60_000;

/** A rate that is older is not shown as the current one. */
const CURRENT_MS = 15_000;

export function isCurrent(page, point) {
  return Boolean(point) && !page.stale && page.now - point.to_ms < CURRENT_MS;
}

/** Both charts, for the points that the server sent. */
export function charts(page, note) {
  return h(
    "div.columns",
    { key: "charts" },
    chart(page, { heading: "IOPS", field: "iops", text: format.iops, note }),
    chart(page, { heading: "Mean latency", field: "latency_us", text: format.latency }),
  );
}

/** The top of the y axis: a round number whose half is round too. */
function ceiling(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 2)));
  return power * [1, 2, 3, 4, 6, 8, 10].find((step) => step * power >= Math.max(value, 2));
}

/** Splits the points where a sample or a value is missing. */
function runs(points, value) {
  const found = [];
  for (const point of points.filter((one) => value(one) !== null)) {
    if (found.at(-1)?.at(-1).to_ms === point.from_ms) found.at(-1).push(point);
    else found.push([point]);
  }
  return found;
}

function chart(page, { heading, field, text, note }) {
  const newest = page.io.points.at(-1);
  const end = isCurrent(page, newest) ? newest.to_ms : page.now;
  // The time axis grows with the history.
  const recorded = end - (page.io.points[0]?.from_ms ?? end);
  const spanMs = Math.min(Math.max(recorded, MINUTE_MS), 5 * MINUTE_MS);
  const start = end - spanMs;
  const points = page.io.points.filter((point) => point.to_ms >= start);
  const highest = Math.max(0, ...points.flatMap((point) => KINDS.map(([kind]) => point[kind][field] ?? 0)));
  const top = ceiling(highest);
  const x = (time) => Math.max(0, (100 * (time - start)) / (end - start)).toFixed(2);

  const lines = KINDS.map(([kind]) => {
    const value = (point) => point[kind][field];
    const y = (point) => (100 - (100 * value(point)) / top).toFixed(2);
    const parts = runs(points, value).map((run) => {
      const line = `M${x(run[0].from_ms)} ${y(run[0])}${run.map((point) => `L${x(point.to_ms)} ${y(point)}`).join("")}`;
      return { line, area: `${line}V100H${x(run[0].from_ms)}z` };
    });
    const path = (part) => h("path", { class: part, d: parts.map((one) => one[part]).join("") });
    return h("g", { class: kind }, path("area"), path("line"));
  });

  const pointedMs = page.pointer === null ? null : start + page.pointer * (end - start);
  const pointed = pointedMs !== null && points.find((point) => point.from_ms <= pointedMs && pointedMs <= point.to_ms);
  const shown = pointed || (isCurrent(page, newest) ? newest : null);
  const legend = h(
    "div.legend",
    pointed && h("span.muted", new Date(pointed.to_ms).toLocaleTimeString()),
    KINDS.map(([kind, name]) => h("span", { class: kind }, h("i"), name, h("b", text(shown?.[kind][field])))),
  );

  const onpointermove = (event) => {
    const box = event.currentTarget.getBoundingClientRect();
    page.update({ pointer: (event.clientX - box.left) / box.width });
  };
  const span = format.minutes(spanMs / 1000);
  const label = `${heading} in the last ${span}`;
  const plot = h(
    "div.plot",
    { onpointermove, onpointerleave: () => page.update({ pointer: null }) },
    h(
      "svg",
      { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": label },
      h("path.grid", { d: "M0 0H100M0 50H100M0 100H100" }),
      lines,
      pointed && h("path.cursor", { d: `M${x(pointed.to_ms)} 0V100` }),
    ),
    placeholder(page, points),
  );
  const yAxis = h("div.y-axis", highest > 0 && [text(top), text(top / 2), "0"].map((tick) => h("span", tick)));
  const xAxis = h("div.x-axis", h("span", `${span} ago`), note && h("span", note), h("span", "now"));
  return card(heading, legend, h("div.chart", yAxis, plot, xAxis));
}

function placeholder(page, points) {
  if (points.some((point) => point.read.iops + point.write.iops > 0)) return null;
  if (points.length > 0) return h("p", "No I/O");
  return h("p", page.io.cause ?? (page.overview.volumes.length > 0 ? "Waiting for samples…" : "No volumes"));
}
