// Numbers, times and names as text. An unknown value is a dash, never zero.

export const UNKNOWN = "–";

const known = (format) => (value) => (value === null || value === undefined ? UNKNOWN : format(value));

/** About three significant digits. */
function short(value) {
  return String(value >= 100 ? Math.round(value) : Number(value.toPrecision(3)));
}

function scaled(value, step, units) {
  let unit = 0;
  for (; value >= step && unit < units.length - 1; unit += 1) value /= step;
  return short(value) + units[unit];
}

export const bytes = known((value) => scaled(value, 1024, [" B", " KiB", " MiB", " GiB", " TiB", " PiB"]));
export const iops = known((value) =>
  scaled(value < 10 ? Number(value.toFixed(1)) : Math.round(value), 1000, ["", "k", "M"]),
);
export const latency = known((microseconds) => scaled(microseconds, 1000, [" µs", " ms", " s"]));

export const duration = known((time) => {
  const seconds = Math.max(0, Math.round(time));
  if (seconds < 90) return `${seconds} s`;
  if (seconds < 90 * 60) return `${Math.round(seconds / 60)} min`;
  if (seconds < 48 * 3600) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} days`;
});

/** Whole minutes and the remaining seconds. */
export function minutes(time) {
  const seconds = Math.round(time);
  return `${Math.floor(seconds / 60)} min${seconds % 60 > 0 ? ` ${seconds % 60} s` : ""}`;
}

export function counted(count, noun) {
  return `${count} ${noun}${count === 1 ? "" : "s"}`;
}

export function qualified(namespace, name) {
  return namespace ? `${namespace}/${name}` : name;
}

/** The name that a volume's user knows. */
export function title(volume) {
  return volume.pvc ? qualified(volume.namespace, volume.pvc) : volume.name;
}
