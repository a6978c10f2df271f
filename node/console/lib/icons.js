/** Line icons on a grid of 24 by 24 units. */

import { h } from './dom.js';

/** @typedef {keyof typeof PATHS} IconName */

/**
 * @param {number} x
 * @param {number} y
 * @param {number} r
 */
const ring = (x, y, r) => `M${x - r} ${y}a${r} ${r} 0 1 0 ${2 * r} 0a${r} ${r} 0 1 0 ${-2 * r} 0`;

const PATHS = {
  back: 'M14 6l-6 6 6 6',
  badge: `M3 5h18v14H3z${ring(9, 10.5, 1.8)}M6 16q3-3 6 0M15 10h3M15 14h3`,
  bad: `${ring(12, 12, 9)}M9 9l6 6M15 9l-6 6`,
  ban: `${ring(12, 12, 9)}M5.7 5.7l12.6 12.6`,
  bars: 'M4 6h16M4 12h11M4 18h6',
  bell: 'M4 17h16l-2-3V9a6 6 0 0 0-12 0v5zM10 21h4',
  bookmark: 'M6 4h12v17l-6-4.5-6 4.5z',
  building: 'M3 21h18M5 21V4h10v17M15 10h4v11M9 8h2M9 12h2M9 16h2',
  chevron: 'M9 6l6 6-6 6',
  chip: 'M6 6h12v12H6zM10 10h4v4h-4zM9 3v3M15 3v3M9 18v3M15 18v3M3 9h3M3 15h3M18 9h3M18 15h3',
  close: 'M6 6l12 12M18 6L6 18',
  copy: 'M9 9h11v11H9zM5 15H4V4h11v1',
  crown: 'M4 8l4.5 4L12 5l3.5 7L20 8l-1.5 10h-13z',
  database: 'M4 6c0-4 16-4 16 0s-16 4-16 0v12c0 4 16 4 16 0V6M4 12c0 4 16 4 16 0',
  funnel: 'M3 5h18l-7 8v7l-4-2v-5z',
  gauge: `M5 19a9.5 9.5 0 1 1 14 0M13 12l3.5-4${ring(12, 13.2, 1.5)}`,
  good: `${ring(12, 12, 9)}M8 12.3l2.8 2.7L16 9.5`,
  history: `${ring(12, 12, 9)}M12 7v5l3.5 2`,
  inbox: 'M3 13l3-8h12l3 8v6H3zM3 13h5l1.5 2.5h5L16 13h5',
  info: `${ring(12, 12, 9)}M12 11v5M12 8v.01`,
  key: `${ring(8, 16, 4)}M11 13l9-9M16.5 7.5l3 3`,
  layers: 'M12 3l9 5-9 5-9-5zM3 12l9 5 9-5M3 16l9 5 9-5',
  list: 'M9 6h11M9 12h11M9 18h11M4 6h1M4 12h1M4 18h1',
  lock: 'M5 11h14v10H5zM8 11V7a4 4 0 0 1 8 0v4M12 15v2',
  logout: 'M10 4H5v16h5M10 12h10M16 8l4 4-4 4',
  menu: 'M4 6h16M4 12h16M4 18h16',
  network: `${ring(12, 5, 3)}${ring(5, 18, 3)}${ring(19, 18, 3)}M11 8l-5 8m7-8l5 8M8 18h8`,
  plus: 'M12 5v14M5 12h14',
  port: 'M3 5h18v11h-4v3H7v-3H3zM8 9v2M12 9v2M16 9v2',
  pulse: 'M3 12h4l3-8 4 16 3-8h4',
  queue: 'M3 6v12M7.5 6v12M12 6v12M16 12h6M19 9l3 3-3 3',
  route: 'M3 12h5l6-6h7M8 12l6 6h7M18 3l3 3-3 3M18 15l3 3-3 3',
  search: `${ring(11, 11, 6.5)}M16 16l4.5 4.5`,
  send: 'M21 3L3 10l7.5 3.5L14 21zM10.5 13.5L21 3',
  server: 'M4 4h16v7H4zM4 13h16v7H4zM8 7.5v.01M8 16.5v.01',
  share: `${ring(5.5, 12, 2.5)}${ring(18, 6, 2.5)}${ring(18, 18, 2.5)}M8 11l7.5-4M8 13l7.5 4`,
  shield: 'M12 3l8 3v6q0 6-8 9-8-3-8-9V6zM9 12l2 2 4-4',
  sink: 'M4 15v5h16v-5M12 15V4M8 8l4-4 4 4',
  sliders: 'M4 6h16M4 12h16M4 18h16M9 4v4M16 10v4M8 16v4',
  source: 'M4 15v5h16v-5M12 4v11M8 11l4 4 4-4',
  target: `${ring(12, 12, 9)}${ring(12, 12, 4.5)}M12 12v.01`,
  theme: `${ring(12, 12, 8.5)}M12 3.5v17M12 8h7M12 12h8.5M12 16h7`,
  ticket: 'M3 6h18v4a2 2 0 0 0 0 4v4H3v-4a2 2 0 0 0 0-4zM14 9v1M14 14v1',
  timer: `${ring(12, 13.5, 7.5)}M12 9.5v4M9.5 2.5h5M17.5 8L19 6.5`,
  tree: 'M3 4h9M6 4v15h4M6 11.5h4M14 11.5h7M14 19h7',
  unplug: 'M9 3v4M15 3v4M6 7h12v4a6 6 0 0 1-12 0zM12 17v4',
  user: `${ring(12, 8, 4)}M4.5 20.5c1-8 14-8 15 0`,
  warn: 'M12 3.5L2.5 20h19zM12 10v4M12 17v.01',
};

/**
 * Returns a decorative icon. The tones `good`, `info`, `warn` and `bad` are icon names too.
 *
 * @param {IconName} name
 */
export function icon(name) {
  const attributes = { viewBox: '0 0 24 24', 'aria-hidden': 'true' };
  return h('svg.icon', attributes, h('path', { d: PATHS[name] }));
}
