/** Line charts of the cluster's samples, and of a topic's values. */

import { present } from './assert.js';
import { card } from './components.js';
import { h, onResize, patch } from './dom.js';
import { clock, dateTime, isNumber } from './format.js';

/** @import { Child } from './dom.js' */

/** @typedef {{time_ms: number}} Timed */

/**
 * @template S
 * @typedef {{samples: S[], start: number, rangeMs: number, intervalMs: number}} View
 */

/**
 * @template S
 * @typedef {{label: string, value: (sample: S) => Maybe<number>}} Series
 */

const HEIGHT = 176;
const MARGIN = { top: 10, right: 18, bottom: 26, left: 58 };
const TIME_LABEL_GAP = 20;
const LABEL_CHARACTER_WIDTH = 7;
const MINUTE_MS = 60_000;
const DAY_MS = 86_400_000;
const TIME_STEPS_MS = [
  ...[0.25, 0.5, 1, 2, 5, 10, 15, 30, 60, 180, 360, 720].map((minutes) => minutes * MINUTE_MS),
  ...[1, 2, 7, 30].map((days) => days * DAY_MS),
];
/** Keeps the ticks of a fitted axis distinct, as a fraction of its values. */
const MIN_RELATIVE_SPAN = 1e-7;
/** Samples that are at least this many intervals apart are not connected. */
const GAP_INTERVALS = 2.5;

/**
 * @template S
 * @typedef {object} ChartSpec
 * @property {string} title
 * @property {string} [note]
 * @property {(value: Maybe<number>) => string} format
 * @property {number} [minScale] The least value at the top of the axis.
 * @property {boolean} [isFitted] Whether the axis spans only the values, instead of starting at 0.
 * @property {Child} [actions]
 * @property {Series<S>[]} series
 */

/**
 * @template {Timed} S
 * @param {ChartSpec<S>} spec
 * @param {AbortSignal} signal
 */
export function createChart(spec, signal) {
  const legend = h('ul.legend');
  /** @type {HTMLElement} */
  const plot = h('div.chart', {
    tabindex: 0,
    role: 'img',
    'aria-label': `${spec.title} over time`,
    onpointermove: (event) => point(event.clientX - plot.getBoundingClientRect().left),
    onpointerleave: () => point(null),
    onblur: () => point(null),
    onkeydown,
  });
  /** @type {View<S>} */
  let view = { samples: [], start: 0, rangeMs: 0, intervalMs: Infinity };
  /** @type {?number} */
  let pointerX = null;

  /** @param {?number} x */
  function point(x) {
    pointerX = x;
    render();
  }

  /** @param {KeyboardEvent} event */
  function onkeydown(event) {
    const step = { ArrowLeft: -8, ArrowRight: 8 }[event.key];
    if (!step) return;
    const right = plot.clientWidth - MARGIN.right;
    point(Math.min(Math.max((pointerX ?? right) + step, MARGIN.left), right));
  }

  function render() {
    patch(legend, readings(spec, view.samples.at(-1)));
    if (plot.clientWidth > 0) patch(plot, drawing(spec, view, plot.clientWidth, pointerX));
  }

  onResize(plot, signal, render);
  return {
    element: card(spec, plot, legend),
    /**
     * Shows the last `rangeMs` of the samples. Without an interval, all are connected.
     *
     * @param {S[]} samples
     * @param {number} rangeMs
     * @param {number} [intervalMs]
     */
    update(samples, rangeMs, intervalMs = Infinity) {
      const start = (samples.at(-1)?.time_ms ?? 0) - rangeMs;
      const visible = samples.filter((sample) => sample.time_ms >= start);
      view = { samples: visible, start, rangeMs, intervalMs };
      render();
    },
  };
}

/**
 * @template {Timed} S
 * @param {ChartSpec<S>} spec
 * @param {S} [sample]
 */
function readings({ series, format }, sample) {
  return series.map(({ label, value }, index) =>
    h(`li.series-${index}`, h('i.swatch'), label, h('strong', format(sample && value(sample)))),
  );
}

/**
 * @template {Timed} S
 * @param {ChartSpec<S>} spec
 * @param {View<S>} view
 * @param {number} width
 * @param {?number} pointerX
 */
function drawing(spec, view, width, pointerX) {
  const { samples, start, rangeMs } = view;
  const values = spec.series.flatMap(({ value }) => samples.map(value)).filter(isNumber);
  if (values.length === 0) return h('p.chart-empty', 'No samples in this period');

  const ticks = spec.isFitted
    ? fittedTicks(values)
    : valueTicks(0, Math.max(spec.minScale ?? 4, ...values));
  const labelLength = Math.max(...ticks.map((tick) => spec.format(tick).length));
  const left = Math.max(MARGIN.left, (labelLength + 2) * LABEL_CHARACTER_WIDTH);
  const right = width - MARGIN.right;
  const [top, bottom] = [MARGIN.top, HEIGHT - MARGIN.bottom];
  /** @param {number} time */
  const x = (time) => left + ((time - start) / rangeMs) * (right - left);
  /** @param {number} value */
  const y = (value) =>
    bottom - ((value - ticks[0]) / (present(ticks.at(-1)) - ticks[0])) * (bottom - top);

  const valueAxis = ticks.map((tick) => [
    h('line.grid', { x1: left, x2: right, y1: y(tick), y2: y(tick) }),
    h('text.value-label', { x: left - 8, y: y(tick) + 4 }, spec.format(tick)),
  ]);
  const timeAxis = timeTicks(view, right - left)
    .filter(({ time, label }) => x(time) + labelWidth(label) / 2 <= width)
    .map(({ time, label }) => h('text.time-label', { x: x(time), y: bottom + 18 }, label));

  const curves = spec.series.map(({ value }, index) => {
    /** @param {S} sample */
    const coordinates = (sample) =>
      `${x(sample.time_ms).toFixed(1)} ${y(present(value(sample))).toFixed(1)}`;
    // The final `h0` makes a run of one sample visible as a dot.
    /** @param {S[]} run */
    const line = (run) => `M${run.map(coordinates).join('L')}h0`;
    /** @param {S[]} run */
    const area = (run) => `${line(run)}V${bottom}H${x(run[0].time_ms)}Z`;
    const runs = connectedRuns(view, value);
    return h(
      `g.series-${index}`,
      !spec.isFitted && h('path.area', { d: runs.map(area).join('') }),
      h('path.curve', { d: runs.map(line).join('') }),
    );
  });

  /** @param {...Child} overlay */
  const svg = (...overlay) =>
    h('svg', { width, height: HEIGHT }, valueAxis, timeAxis, curves, overlay);
  if (pointerX === null) return svg();

  /** @param {S} sample */
  const distance = (sample) => Math.abs(x(sample.time_ms) - pointerX);
  const nearest = samples.reduce((a, b) => (distance(a) <= distance(b) ? a : b));
  const cx = x(nearest.time_ms);
  const markers = spec.series.map(({ value }, index) => {
    const reading = value(nearest);
    return isNumber(reading) && h(`circle.series-${index}`, { cx, cy: y(reading), r: 3.5 });
  });
  const side = cx > width / 2 ? 'before' : 'after';
  const formatTime = spec.isFitted ? dateTime : clock;
  const tooltip = [h('p', formatTime(nearest.time_ms)), h('ul', readings(spec, nearest))];
  return [
    svg(h('line.crosshair', { x1: cx, x2: cx, y1: top, y2: bottom }), markers),
    h('div.tooltip', { class: side, style: { left: `${cx}px` } }, tooltip),
  ];
}

/**
 * Returns up to six round values that enclose `min` and the greater `max`.
 *
 * @param {number} min
 * @param {number} max
 */
function valueTicks(min, max) {
  const leastStep = (max - min) / 4;
  const magnitude = 10 ** Math.floor(Math.log10(leastStep));
  const factor = [1, 2, 5].find((candidate) => candidate * magnitude >= leastStep) ?? 10;
  const step = factor * magnitude;
  const first = Math.floor(min / step);
  const length = Math.ceil(max / step) - first + 1;
  return Array.from({ length }, (_, index) => (first + index) * step);
}

/** @param {number[]} values */
function fittedTicks(values) {
  const min = Math.min(...values);
  const max = Math.max(...values);
  const leastSpan = Math.max(Math.abs(max) * MIN_RELATIVE_SPAN, Number.EPSILON);
  const padding = max - min < leastSpan ? Math.max(leastSpan, 1) : 0;
  return valueTicks(min - padding, max + padding);
}

/**
 * @param {View<Timed>} view
 * @param {number} width
 */
function timeTicks({ start, rangeMs }, width) {
  /** @param {number} step */
  const fits = (step) =>
    (step / rangeMs) * width >= labelWidth(timeLabel(start, step)) + TIME_LABEL_GAP;
  const step = TIME_STEPS_MS.find(fits) ?? rangeMs;
  const ticks = [];
  for (let tick = Math.ceil(start / step) * step; tick <= start + rangeMs; tick += step) {
    ticks.push({ time: tick, label: timeLabel(tick, step) });
  }
  return ticks;
}

/** @param {string} label */
function labelWidth(label) {
  return label.length * LABEL_CHARACTER_WIDTH;
}

/**
 * @param {number} time
 * @param {number} step
 */
function timeLabel(time, step) {
  if (step >= DAY_MS) return dateTime(time).slice(5, 10);
  return step >= MINUTE_MS ? clock(time).slice(0, 5) : clock(time);
}

/**
 * Splits the samples that have a value wherever some are missing.
 *
 * @template {Timed} S
 * @param {View<S>} view
 * @param {Series<S>['value']} value
 */
function connectedRuns({ samples, intervalMs }, value) {
  /** @type {S[][]} */
  const runs = [];
  let previousTime = -Infinity;
  for (const sample of samples.filter((candidate) => isNumber(value(candidate)))) {
    if (sample.time_ms - previousTime >= intervalMs * GAP_INTERVALS) runs.push([]);
    present(runs.at(-1)).push(sample);
    previousTime = sample.time_ms;
  }
  return runs;
}
