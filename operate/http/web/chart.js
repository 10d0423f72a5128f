// Charts over time: large ones with axes, and small lines without.

import { useEffect, useRef } from 'preact/hooks';
import uPlot from 'uplot';
import { useGet } from './api.js';
import { about, clock } from './format.js';
import { past, state } from './live.js';
import { html, place, switches } from './ui.js';

const HEIGHT = 200;

/** Looks of the first, the second and the third line. The second one also differs without colour. */
const STYLES = [{ name: 'accent', isFilled: true }, { name: 'second', dash: [6, 4] }, { name: 'fault' }];

/** Looks of measurements, of which none is a fault. */
const VALUE_STYLES = [undefined, [2, 3]].flatMap((dash) =>
  ['accent', 'second', 'ink'].map((name) => ({ name, dash, isFilled: false })));

export const VALUES_MAX = VALUE_STYLES.length;

const colour = (name) => () => getComputedStyle(document.body).getPropertyValue(`--${name}`);

/** Counts and rates begin at zero. Measurements keep their digits, and fill the height. */
function options(labels, isMeasurement) {
  const font = `11px ${getComputedStyle(document.body).fontFamily}`;
  const axis = { font, stroke: colour('muted'), ticks: { show: false }, grid: { stroke: colour('rule'), width: 1 } };
  const styles = isMeasurement && labels.length > 1 ? VALUE_STYLES : STYLES;
  const shown = isMeasurement ? String : about;
  const line = (label, at) => ({
    label,
    stroke: colour(styles[at].name),
    fill: styles[at].isFilled ? colour('wash') : undefined,
    dash: styles[at].dash,
    width: 2,
    spanGaps: isMeasurement,
    value: (_, value) => (value == null ? '' : shown(value)),
    points: isMeasurement ? {} : { show: false },
  });
  const times = (_, all) => all.map((s) => (s % 1 ? '' : new Date(s * 1e3).toLocaleTimeString('en-GB')));
  const fromZero = { range: (_plot, _min, max) => uPlot.rangeNum(0, Math.max(max, 4), 0.1, true) };
  return {
    width: 0,
    height: HEIGHT,
    padding: /** @type {uPlot.Padding} */ ([12, 28, 0, 0]),
    legend: { markers: { stroke: (_, at) => `var(--${styles[at - 1]?.name})` } },
    cursor: { y: false, drag: { x: false } },
    scales: { y: isMeasurement ? {} : fromZero },
    axes: [
      { ...axis, grid: { show: false }, size: 28, space: 100, values: times },
      { ...axis, size: 56, values: (_, all) => all.map(shown) },
    ],
    series: [{ label: 'time', value: (_, s) => (s ? clock(s * 1e3) : '') }, ...labels.map(line)],
  };
}

/**
 * Draws three lines or `VALUES_MAX` measurements, with fixed names. Times are milliseconds since 1970, ascending.
 * @param {{times: number[], lines: Record<string, (number | null)[]>, isMeasurement?: boolean}} props
 */
export function Chart({ times, lines, isMeasurement }) {
  const element = useRef(document.body);
  const plot = useRef(/** @type {uPlot | null} */ (null));
  const labels = Object.keys(lines);
  useEffect(() => {
    const made = (plot.current = new uPlot(options(labels, isMeasurement), [], element.current));
    const observer = new ResizeObserver(([one]) => made.setSize({ width: one.contentRect.width, height: HEIGHT }));
    const scheme = matchMedia('(prefers-color-scheme: dark)');
    const redraw = () => made.redraw();
    observer.observe(element.current);
    scheme.addEventListener('change', redraw);
    return () => (observer.disconnect(), scheme.removeEventListener('change', redraw), made.destroy());
  }, []);
  useEffect(() => plot.current?.setData([times.map((ms) => ms / 1e3), ...Object.values(lines)]));
  return html`<div class="chart card" ref=${element} role="img" aria-label="${labels.join(', ')} over time" />`;
}

/** Draws points of the broker's history. `lines` has a function for each line. A time without points is a gap. */
export function timeline(points, lines) {
  if (points.length < 2) return html`<div class="chart empty">No data. Metrics are sampled every 10 seconds.</div>`;
  const isAfterGap = (one, before) => before && one.time_stamp - one.interval_ms > before.time_stamp + 5_000;
  const gap = (one) => ({ time_stamp: one.time_stamp - one.interval_ms, isGap: true });
  const all = points.flatMap((one, at) => (isAfterGap(one, points[at - 1]) ? [gap(one), one] : [one]));
  const line = ([name, figure], nth) => {
    const values = all.map((one) => (one.isGap ? null : figure(one)));
    // The third line is red, and so shows only around losses.
    return [name, nth < 2 ? values : values.map((one, at) => (one || values[at - 1] || values[at + 1] ? one : null))];
  };
  const drawn = Object.fromEntries(Object.entries(lines).map(line));
  return html`<${Chart} times=${all.map((one) => one.time_stamp)} lines=${drawn} />`;
}

export const perSecond = (count, point) => (count * 1e3) / Math.max(point.interval_ms, 1e3);

const rate = (name) => (point) => perSecond(point.counts[name], point);
const level = (name) => (point) => point.levels[name];

/** Lines by title, for each kind of thing with a history. */
const HISTORIES = {
  queue: {
    Backlog: { queued: level('messages'), unacked: level('leased') },
    'Message rate (per second)': { in: rate('in'), out: rate('out'), dropped: rate('dropped') },
    'Oldest message age': { seconds: level('oldest_s') },
  },
  log: {
    'Size and lag': { records: level('messages'), 'max lag': level('lag') },
    'Append rate (per second)': { appended: rate('in') },
  },
  bridge: {
    Backlog: { queued: level('backlog'), 'in flight': level('in_flight') },
    'Message rate (per second)': { sent: rate('sent'), received: rate('received'), rejected: rate('refused') },
  },
  rule: {
    'Execution rate (per second)': { executions: rate('calls'), outputs: rate('outputs'), failed: rate('failed') },
  },
};

/** Draws the charts of a queue, a log, a bridge or a rule. A page about several of them wants the name shown. */
export function History({ kind, name, isNamed = false }) {
  const latest = place().query.range ? 86_400 : 3_600;
  const points = useGet('/charts/{kind}/{name}', { kind, name, latest }, true, 10_000).data ?? [];
  const subject = isNamed && html` <span class="muted">· ${name}</span>`;
  const chart = ([title, lines]) => html`<section><h2>${title}${subject}</h2>${timeline(points, lines)}</section>`;
  return html`
    <div class="history">
      ${switches('range', { '': '1 h', day: '24 h' })}
      <div class="columns">${Object.entries(HISTORIES[kind]).map(chart)}</div>
    </div>`;
}

/** Draws a figure of the frames over the last two minutes. A frame without the figure leaves a gap. */
export const course = (figure) =>
  sparkline(past().slice(-120).map((frame) => (frame.missing.includes(state.node) ? null : figure(frame))), 0);

/** Draws numbers as a small line, from `floor` or the lowest one up. Missing numbers interrupt the line. */
export function sparkline(numbers, floor = Math.min(...numbers)) {
  const height = 1.2 * (Math.max(floor, ...numbers.filter(Number.isFinite)) - floor) || 1;
  /** @type {number[][][]} */
  const segments = [[]];
  for (const [at, number] of numbers.entries()) {
    if (number == null) segments.unshift([]);
    else segments[0].push([(100 * at) / (numbers.length - 1), 22 - (20 * (number - floor)) / height]);
  }
  const draw = (points) => html`
    <g>
      <polygon points="${points[0][0]},24 ${points.join(' ')} ${points.at(-1)[0]},24" />
      <polyline points=${points.join(' ')} />
    </g>`;
  return html`
    <svg class="sparkline" viewBox="0 0 100 24" preserveAspectRatio="none" aria-hidden="true">
      ${segments.filter((points) => points.length > 1).map(draw)}
    </svg>`;
}
