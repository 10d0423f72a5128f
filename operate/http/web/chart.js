// Messages per second over time.

import { useEffect, useRef } from 'preact/hooks';
import uPlot from 'uplot';
import { about, clock } from './format.js';
import { html } from './ui.js';

const colour = (name) => () => getComputedStyle(document.body).getPropertyValue(`--${name}`);

function options() {
  const axis = { stroke: colour('muted'), ticks: { show: false }, grid: { stroke: colour('rule'), width: 1 } };
  const value = (_, rate) => (rate == null ? '' : `${about(rate)}/s`);
  const line = (label, name, dash) => ({ label, stroke: colour(name), dash, value, points: { show: false } });
  const times = (_, all) => all.map((s) => new Date(s * 1e3).toLocaleTimeString('en-GB').replace(/:00$/, ''));
  return {
    width: 0,
    height: 200,
    legend: { markers: { stroke: (_, at) => `var(--${['', 'ink', 'muted', 'fault'][at]})` } },
    cursor: { y: false, drag: { x: false } },
    scales: { y: { range: (_plot, _min, max) => uPlot.rangeNum(0, Math.max(max, 4), 0.1, true) } },
    axes: [
      { ...axis, grid: { show: false }, size: 28, space: 100, values: times },
      { ...axis, values: (_, all) => all.map(about) },
    ],
    series: [
      { label: 'time', value: (_, s) => (s ? clock(s * 1e3) : '') },
      line('in', 'ink'),
      line('out (dashed)', 'muted', [6, 4]),
      line('dropped', 'fault'),
    ],
  };
}

/** @param {{points: import('./live.js').Schemas['Point'][]}} props */
export function Chart({ points }) {
  const [element, plot] = [useRef(document.body), useRef(/** @type {uPlot | null} */ (null))];
  useEffect(() => {
    const made = (plot.current = new uPlot(options(), [], element.current));
    const observer = new ResizeObserver(([one]) => made.setSize({ width: one.contentRect.width, height: 200 }));
    const [scheme, redraw] = [matchMedia('(prefers-color-scheme: dark)'), () => made.redraw()];
    observer.observe(element.current);
    scheme.addEventListener('change', redraw);
    return () => (observer.disconnect(), scheme.removeEventListener('change', redraw), made.destroy());
  }, []);
  useEffect(() => {
    const rates = (name) => points.map((one) => (one[name] * 1e3) / Math.max(one.interval_ms, 1e3));
    const dropped = rates('dropped').map((rate, at, all) => (rate || all[at - 1] || all[at + 1] ? rate : null));
    plot.current?.setData([points.map((one) => one.time_stamp / 1e3), rates('received'), rates('sent'), dropped]);
  }, [points]);
  return html`<div class="chart" ref=${element} role="img" aria-label="Messages in and out over time" />`;
}
