// A volume's rewind window, with its write rate.

import { h } from "../dom.js";
import * as format from "../format.js";
import { card } from "../widgets.js";

const clock = (second) => new Date(second * 1000).toLocaleTimeString();
const rate = (bytes) => `${format.bytes(bytes)}/s`;

function command(volume, second) {
  const time = new Date(second * 1000).toISOString().replace(".000Z", "Z");
  return volume.pvc
    ? `kubectl ballast rewind ${volume.pvc} --namespace ${volume.namespace} --to ${time}`
    : `ballast volume rewind ${volume.name} --to ${time}`;
}

function summary({ available, paused, used_bytes: used, window_s: length }) {
  const seconds = available.reduce((sum, [first, last]) => sum + last - first, 0);
  const facts = [`${format.duration(seconds)} of ${format.duration(length)}`, format.bytes(used)];
  return h("span.muted", [...facts, paused && `paused: ${paused}`].filter(Boolean).join(" · "));
}

export function rewindCard(page, volume) {
  const { available, interval_s: interval, now_s: now, written_bytes: written } = page.rewind;
  const end = (Math.floor(now / interval) + 1) * interval;
  const start = end - written.length * interval;
  const x = (second) => Math.max(0, (100 * (second - start)) / (end - start)).toFixed(2);
  const top = Math.max(1, ...written);
  const box = (from, to, y) => `M${x(from)} 100V${y.toFixed(2)}H${x(to)}V100z`;
  const bars = written.map((bytes, at) =>
    box(start + at * interval, start + (at + 0.8) * interval, 100 - (100 * bytes) / top),
  );
  const moment = page.moment >= start ? page.moment : null;
  const isAvailable = available.some(([first, last]) => first <= moment && moment <= last);

  const onclick = (event) => {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    const at = Math.floor((written.length * (event.clientX - left)) / width);
    page.update({ moment: start + at * interval });
  };
  const plot = h(
    "div.plot.rewind",
    { onclick },
    h(
      "svg",
      { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": "Write rate in the window" },
      h("path.history", { d: available.map(([first, last]) => box(first, last + 1, 0)).join("") }),
      h("path.grid", { d: "M0 0H100M0 100H100" }),
      h("path.bars", { d: bars.join("") }),
      moment !== null && h("path.cursor", { d: `M${x(moment)} 0V100` }),
    ),
  );
  const yAxis = h("div.y-axis", top > 1 && [rate(top / interval), "0"].map((tick) => h("span", tick)));
  const xAxis = h("div.x-axis", h("span", clock(start)), h("span", clock(now)));
  let hint = "The shaded time can be restored. Select a bar to get the command for the moment before it.";
  if (moment !== null)
    hint = isAvailable ? h("code", command(volume, moment)) : `The history does not include ${clock(moment)}.`;
  return card("Rewind", summary(page.rewind), h("div", h("div.chart", yAxis, plot, xAxis), h("p.muted.hint", hint)));
}
