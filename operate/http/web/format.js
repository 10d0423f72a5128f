// Numbers, times and bytes for people.

export const count = (number) => Math.round(number).toLocaleString('en');

export const plural = (number, one, many = `${one}s`) => `${count(number)} ${Math.round(number) === 1 ? one : many}`;

export const sum = (numbers) => numbers.reduce((all, one) => all + one, 0);

/**
 * Returns the first row with the largest figure.
 * @template T
 * @param {T[] | undefined} rows
 * @param {(row: T) => number} figure
 */
export const most = (rows, figure) => [...(rows ?? [])].sort((a, b) => figure(b) - figure(a)).at(0);

const short = (number) => (number < 10 ? String(Number(number.toFixed(number < 0.1 ? 2 : 1))) : count(number));

export function about(number) {
  if (number >= 1e6) return `${short(number / 1e6)}\u00a0M`;
  return number >= 1e4 ? `${short(number / 1e3)}\u00a0k` : short(number);
}

export function bytes(number) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(number, 1)) / 10));
  return `${short(number / 1024 ** power)}\u00a0${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

export function span(ms) {
  if (ms == null) return '';
  const units = Object.entries({ d: 864e5, h: 36e5, min: 6e4 });
  const [name, size] = units.find(([, size]) => ms >= 2 * size) ?? ['s', 1e3];
  return `${count(Math.max(ms, 0) / size)}\u00a0${name}`;
}

/** Returns the local time of day, with the date unless the time is within 12 hours from now. */
export function clock(time) {
  const date = new Date(time);
  return Math.abs(Date.now() - date.getTime()) < 432e5 ? date.toLocaleTimeString('en-GB') : date.toLocaleString('sv');
}

export const cut = (text, length = 80) => (text.length > length ? `${text.slice(0, length)}…` : text);

/** Quotes a word for a shell. Clients choose their own names. */
export const quote = (word) => (/^[\w./:=@-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

export const fromBase64 = (text) => Uint8Array.from(atob(text), (letter) => letter.charCodeAt(0));

export const hex = (data) => Array.from(data, (byte) => byte.toString(16).padStart(2, '0')).join(' ');

/** Returns a payload as text, or in hexadecimal if the payload is binary. */
export function preview(data) {
  const text = new TextDecoder().decode(data.subarray(0, 400), { stream: data.length > 200 });
  return cut(/[\0-\b\ufffd]/.test(text) ? hex(data.subarray(0, 32)) : text);
}
