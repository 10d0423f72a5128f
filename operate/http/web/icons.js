// Icons. Each one is the path of a line in a square of 24 units.

import { h } from 'preact';

const PATHS = {
  access: 'M12 3l8 3v6c0 4.5-3.2 7.8-8 9-4.8-1.2-8-4.5-8-9V6zm-3 9l2 2 4-4',
  activity: 'M2 12h5l3-8 4 16 3-8h5',
  bridges: 'M4 8h15m-4-4l4 4-4 4m5 4H5m4-4l-4 4 4 4',
  clients: 'M9 2v5m6-5v5M6 7h12v4a6 6 0 0 1-12 0zm6 10v5',
  cluster: 'M9 3h6v6H9zM3 15h6v6H3zm12 0h6v6h-6zm-5-6l-4 6m8-6l4 6m-9 3h6',
  devices: 'M6 6h12v12H6zm4 4h4v4h-4zM9 2v4m6-4v4M9 18v4m6-4v4M2 9h4m-4 6h4m12-6h4m-4 6h4',
  find: 'M4 11a7 7 0 1 0 14 0 7 7 0 1 0-14 0m12 5l5 5',
  logs: 'M5 3h14v18H5zm4 5h6m-6 4h6m-6 4h3',
  overview: 'M4 4h6v9H4zm10 0h6v5h-6zM4 17h6v3H4zm10-4h6v7h-6z',
  pause: 'M8 5v14m8-14v14',
  queues: 'M12 3l9 5-9 5-9-5zM3 12.5l9 5 9-5M3 17l9 5 9-5',
  rules: 'M3 4h18l-7 8v7l-4 2v-9z',
  settings: 'M4 7h9m4 0h3M4 17h3m4 0h9M13 4h4v6h-4zM7 14h4v6H7z',
  store: 'M3 4h18v6H3zm0 10h18v6H3zm4-7h1m-1 10h1',
  test: 'M4 6l6 6-6 6m9 0h7',
  topics: 'M5 3v15h6M5 8h6m0-3h9v6h-9zm0 10h9v6h-9z',
};

/** @param {string} name */
export const icon = (name) =>
  h('svg', { class: 'icon', viewBox: '0 0 24 24', 'aria-hidden': true }, h('path', { d: PATHS[name] }));
