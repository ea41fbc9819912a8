// Formats numbers with their units.

export const NONE = "–";
const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];

function short(value) {
  return value >= 100 ? value.toFixed(0) : String(Number(value.toPrecision(value < 1 ? 2 : 3)));
}

export function bytes(value) {
  const power = Math.max(0, Math.floor(Math.log2(value || 1) / 10));
  return `${power ? short(value / 1024 ** power) : Math.round(value)} ${UNITS[power]}`;
}

/** For a form field: the server reads it back as the same number. 0 means no limit. */
export function exactBytes(value) {
  const power = UNITS.findLastIndex((_, it) => value % 1024 ** it === 0);
  return value ? `${value / 1024 ** power} ${UNITS[power]}` : "";
}

export const byteRate = (value) => `${bytes(value)}/s`;
export const count = (value) => Math.round(value).toLocaleString("en-US");
export const rate = (value) => `${value < 10 ? short(value) : count(value)}/s`;
export const percent = (share) => (share == null ? NONE : `${short(100 * share)} %`);
export const counted = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

export const dotted = (...parts) => parts.filter(Boolean).join(" · ");

export function latency(seconds) {
  if (seconds == null) return NONE;
  if (seconds < 0.9995e-3) return `${short(seconds * 1e6)} µs`;
  return seconds < 0.9995 ? `${short(seconds * 1e3)} ms` : `${short(seconds)} s`;
}

export function duration(seconds) {
  const units = [
    [86_400, "day"],
    [3600, "hour"],
    [60, "minute"],
  ];
  const [size, name] = units.find(([it]) => seconds >= 2 * it) ?? [1, "second"];
  return counted(Math.round(seconds / size), name);
}

const two = (value) => String(value).padStart(2, "0");

export function clock(unixMs) {
  const date = new Date(unixMs);
  return `${two(date.getHours())}:${two(date.getMinutes())}:${two(date.getSeconds())}`;
}

/** In the browser's time zone. */
export function dateTime(unixMs) {
  const date = new Date(unixMs);
  const day = `${date.getFullYear()}-${two(date.getMonth() + 1)}-${two(date.getDate())}`;
  return `${day} ${clock(unixMs)}`;
}
