/** A running trace and its latest events, for the trace page and for subscribing. */

import { present } from './assert.js';
import {
  card,
  clientLink,
  errorNotice,
  facts,
  mono,
  muted,
  nodeLink,
  notice,
  status,
  unreachableNotice,
} from './components.js';
import { openDialog } from './dialog.js';
import { h, patch } from './dom.js';
import { button } from './form.js';
import { bytes, clock, count, dateTime, plural } from './format.js';
import { segment } from './http.js';
import { payloadPreview, payloadViewer } from './payload.js';
import { Resource } from './resource.js';
import { api, identity } from './session.js';
import { column, table, tableFooter } from './table.js';

/** @import { Failure } from './http.js' */
/** @import { Column, Empty } from './table.js' */

/** @typedef {Api.TraceEvent & {id: number}} NumberedEvent */

const POLL_INTERVAL_MS = 500;
const MAX_EVENTS = 200;

/** @type {Column<Api.TraceEvent>} */
export const timeColumn = column(
  'Time',
  ({ time_ms: time }) => muted(`${clock(time)}.${String(time % 1000).padStart(3, '0')}`),
  null,
  (event) => event.time_ms,
);

/** @type {Column<Api.TraceEvent>} */
export const payloadColumn = column('Payload', (event) => {
  const preview = event.payload && payloadPreview(event.payload);
  const attributes = { title: 'Show the message', onclick: () => showMessage(event) };
  return preview && h('button.preview', attributes, preview);
});

/** @param {Api.TraceEvent} event */
function showMessage(event) {
  const payload = present(event.payload);
  const details = facts([
    ['Topic', mono(event.topic)],
    ['Client', clientLink(event.client)],
    ['Node', nodeLink(event.node)],
    ['Time', dateTime(event.time_ms)],
    ['Size', bytes(payload.size)],
  ]);
  openDialog('Message', () => [payloadViewer(payload), details], { wide: true });
}

export class EventLog {
  element = h('div');

  #spec;
  /**
   * Ends the running trace; null if there is none.
   *
   * @type {?AbortController}
   */
  #run = null;
  /**
   * The latest events, newest first.
   *
   * @type {NumberedEvent[]}
   */
  #events = [];
  /**
   * The events that are shown while the log is paused; null otherwise.
   *
   * @type {?NumberedEvent[]}
   */
  #frozen = null;
  #received = 0;
  #skipped = 0;
  #wasInterrupted = false;
  /** @type {string[]} */
  #unreachable = [];
  /** @type {?Failure} */
  #error = null;

  /**
   * @param {AbortSignal} signal
   * @param {{title: string, columns: Column<Api.TraceEvent>[], idle: [string, string]}} spec
   */
  constructor(signal, spec) {
    this.#spec = spec;
    signal.addEventListener('abort', () => this.#run?.abort());
    this.#render();
  }

  /**
   * Replaces any running trace. Fails if the cluster refuses the `TraceRequest`.
   *
   * @param {Api.TraceRequest} request
   */
  async start(request) {
    this.#stop();
    const run = new AbortController();
    this.#run = run;
    /** @type {Api.TraceBatch} */
    let batch;
    try {
      batch = await api.post('trace', request, { signal: run.signal });
    } catch (error) {
      if (run.signal.aborted) return;
      this.#stop();
      throw error;
    }
    // If this request fails, the trace ends by itself once it is no longer polled.
    const end = () => identity && api.delete(`trace/${segment(batch.id)}`).catch(() => {});
    run.signal.addEventListener('abort', end);
    this.#clear();
    this.#append(batch);

    /** @param {AbortSignal} signal */
    const poll = (signal) => api.post('trace', { ...request, cursor: batch.cursor }, { signal });
    const batches = new Resource(run.signal, poll, POLL_INTERVAL_MS, { pollsWhenHidden: true });
    batches.subscribe(({ data, error }) => {
      this.#error = error;
      if (data && !error) {
        batch = data;
        this.#append(batch);
      }
      this.#render();
    });
  }

  /** @param {Api.TraceBatch} batch */
  #append({ events, skipped, interrupted, unreachable }) {
    const numbered = events.map((event, index) => ({ ...event, id: this.#received + index }));
    this.#events = [...numbered.reverse(), ...this.#events].slice(0, MAX_EVENTS);
    this.#received += events.length;
    this.#skipped += skipped;
    this.#wasInterrupted ||= interrupted;
    this.#unreachable = unreachable;
  }

  #stop() {
    this.#run?.abort();
    this.#run = null;
    this.#frozen = null;
    this.#error = null;
    this.#render();
  }

  #clear() {
    this.#events = [];
    this.#frozen &&= [];
    this.#received = 0;
    this.#skipped = 0;
    this.#wasInterrupted = false;
    this.#render();
  }

  #togglePause() {
    this.#frozen = this.#frozen ? null : this.#events;
    this.#render();
  }

  #controls() {
    const blocked = !this.#run && 'Nothing is running.';
    const running = this.#frozen ? status('Paused', 'warn') : status('Live', 'good');
    return h(
      'div.buttons',
      this.#run ? running : status('Stopped', 'neutral'),
      button(this.#frozen ? 'Resume' : 'Pause', () => this.#togglePause(), { blocked }),
      button('Clear', () => this.#clear()),
      button('Stop', () => this.#stop(), { blocked }),
    );
  }

  #render() {
    const { title, columns, idle } = this.#spec;
    const rows = this.#frozen ?? this.#events;
    /** @type {[string, string]} */
    const waiting = [`Waiting for ${title.toLowerCase()}`, 'They appear here, newest first.'];
    /** @type {Empty} */
    const empty = [...(this.#run ? waiting : idle), 'pulse'];
    const skipped = `Skipped ${plural(this.#skipped, 'event')}`;
    const content = card(
      { title, actions: this.#controls() },
      this.#error && errorNotice(this.#error),
      unreachableNotice(this.#unreachable),
      this.#skipped > 0 && notice('warn', skipped, 'Narrow the filter to see all of them.'),
      this.#wasInterrupted && notice('warn', 'The trace was interrupted', 'Events may be missing.'),
      table({ label: title, columns, empty, key: (event) => event.id }, rows),
      rows.length > 0 && tableFooter(`${rows.length} shown · ${count(this.#received)} received`),
    );
    patch(this.element, content);
  }
}
