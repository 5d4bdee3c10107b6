// Numbers, sizes and times as text.

const digits = (value) => (value >= 100 || Number.isInteger(value) ? 0 : value >= 1 ? 1 : 2);

export const count = (value) => value.toLocaleString("en", { maximumFractionDigits: digits(value) });
export const plural = (value, one, many = `${one}s`) => `${count(value)} ${value === 1 ? one : many}`;
export const percent = (part, whole) => `${Math.floor((100 * part) / (whole || 1))} %`;

export function bytes(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(units.length - 1, Math.floor(Math.log2(Math.max(1, value)) / 10));
  return `${count(power ? value / 1024 ** power : Math.round(value))} ${units[power]}`;
}

export const byteRate = (value) => `${bytes(value)}/s`;
export const latency = (ms) => (ms >= 1000 ? `${count(ms / 1000)} s` : `${count(ms)} ms`);

export function duration(ms) {
  const seconds = Math.round(ms / 1000);
  if (seconds < 1) return "under 1 s";
  if (seconds < 100) return `${seconds} s`;
  if (seconds < 6000) return `${Math.round(seconds / 60)} min`;
  return seconds < 172800 ? `${count(seconds / 3600)} h` : `${Math.round(seconds / 86400)} days`;
}

const two = (value) => String(value).padStart(2, "0");

export function time(ms) {
  const at = new Date(ms);
  return `${two(at.getHours())}:${two(at.getMinutes())}:${two(at.getSeconds())}`;
}

export function dateTime(ms) {
  const at = new Date(ms);
  return isNaN(at) ? "out of range" : `${at.getFullYear()}-${two(at.getMonth() + 1)}-${two(at.getDate())} ${time(ms)}`;
}

const SHORT_ESCAPES = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };

/** Writes the characters that would break or reorder a line as the command line does. */
export const escaped = (text) =>
  String(text).replace(/[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu, (control) => SHORT_ESCAPES[control] ?? `\\u{${control.codePointAt(0).toString(16)}}`);

export const ago = (now, then) => `${duration(now - then)} ago`;

/** Orders dn2 before dn10. */
export const naturally = new Intl.Collator("en", { numeric: true }).compare;
