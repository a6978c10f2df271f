import { topology } from '../lib/cluster.js';
import {
  card,
  facts,
  inline,
  muted,
  nodeLink,
  prose,
  relativeTime,
  status,
  untrusted,
} from '../lib/components.js';
import { confirmDialog, formDialog } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { drainButtons, drainStatus, rateField, servesClients } from '../lib/drain.js';
import { button } from '../lib/form.js';
import { humanise, plural } from '../lib/format.js';
import { Resource, live } from '../lib/resource.js';
import { api } from '../lib/session.js';
import { actionsColumn, column, countColumn, table, tableFooter } from '../lib/table.js';

/** @import { Tone } from '../lib/components.js' */
/** @import { Child } from '../lib/dom.js' */
/** @import { TableSpec } from '../lib/table.js' */

const POLL_INTERVAL_MS = 2_000;
/** @type {Record<Api.RebalanceState, Tone>} */
const REBALANCE_TONES = { idle: 'neutral', running: 'info', balanced: 'good', stalled: 'warn' };

/** @type {TableSpec<Api.TopologyNode>} */
const SERVING_NODES = {
  label: 'Clients per node',
  key: (node) => node.name,
  empty: ['No node serves clients'],
  columns: [
    column('Node', (node) => nodeLink(node.name)),
    column('Drain status', (node) => drainStatus(node) ?? muted('Not drained')),
    countColumn('Clients', (node) => node.details?.broker?.clients),
    actionsColumn((node) => drainButtons(node, 'quiet')),
  ],
};

/** @type {TableSpec<Api.UpgradeNode>} */
const RELEASES = {
  label: 'Releases',
  key: (node) => node.name,
  empty: ['No members'],
  columns: [
    column('Node', (node) => nodeLink(node.name)),
    column('Release', (node) =>
      inline(untrusted(node.version), node.is_blocking && status('Needs upgrade', 'warn')),
    ),
    countColumn('Supports cluster version', (node) => node.max_cluster_version),
  ],
};

/** @param {AbortSignal} signal */
export function operationsPage(signal) {
  /**
   * @template T
   * @param {(request: AbortSignal) => Promise<T>} load
   * @param {(data: NoInfer<T>) => Child} render
   */
  function poll(load, render) {
    return live(new Resource(signal, load, POLL_INTERVAL_MS), signal, render);
  }
  return {
    description: 'Move clients between nodes, finish an upgrade, and protect the data.',
    content: [
      card(
        { title: 'Drain and rebalance', note: 'Drain a node before you stop it.' },
        live(topology, signal, ({ nodes }) => table(SERVING_NODES, nodes.filter(servesClients))),
        poll((request) => api.get('cluster/rebalance', {}, request), rebalanceView),
      ),
      card(
        { title: 'Upgrade', note: 'You can roll back until you finalize.' },
        poll((request) => api.get('cluster/upgrade', {}, request), upgradeView),
      ),
      card(
        { title: 'Backup and recovery', note: 'From the command line' },
        poll((request) => api.get('backup/last', {}, request), lastBackupView),
        backupCommands(),
      ),
    ],
  };
}

/** @param {Api.RebalanceStatus} status */
function rebalanceView({ state, moved }) {
  const advice =
    'Check that clients can reconnect, and that the load balancer knows every node and does not ' +
    'pin clients.';
  return tableFooter(
    inline(
      'Rebalance',
      status(humanise(state), REBALANCE_TONES[state]),
      state !== 'idle' && h('span', `${plural(moved, 'client')} moved`),
      state === 'stalled' && h('span', advice),
    ),
    state === 'running'
      ? button('Cancel rebalance', cancelRebalance, { admin: true })
      : button('Rebalance', startRebalance, { admin: true }),
  );
}

function startRebalance() {
  confirmDialog({
    title: 'Rebalance clients',
    text: [
      'The busiest nodes disconnect clients until all nodes have about the same number. ',
      'Draining and unhealthy nodes take no part.',
    ],
    fields: rateField('In the whole cluster.'),
    action: 'Rebalance',
    submit: ({ rate }) => api.post('cluster/rebalance', { rate: Number(rate) }),
    done: 'Rebalance started',
  });
}

function cancelRebalance() {
  formDialog({
    title: 'Cancel rebalance',
    text: 'The rebalance stops after its current round. Moved clients stay where they are.',
    action: 'Stop moving clients',
    submit: () => api.delete('cluster/rebalance'),
    done: 'Rebalance cancelled',
  });
}

/** @param {Api.UpgradeStatus} status */
function upgradeView({ cluster_version: current, target_version: target, state, nodes, warnings }) {
  const remaining = plural(nodes.filter((node) => node.is_blocking).length, 'node');
  /** @type {Record<Api.UpgradeState, [label: string, tone: Tone, blocked?: string]>} */
  const states = {
    current: ['Up to date', 'good', 'There is no upgrade to finalize.'],
    in_progress: [`Upgrading to ${target}`, 'warn', `Upgrade ${remaining} first.`],
    ready_to_finalize: [`Ready for version ${target}`, 'info'],
  };
  const [label, tone, blocked] = states[state];
  return [
    table(RELEASES, nodes),
    tableFooter(
      inline(`Cluster version ${current}`, status(label, tone)),
      button('Finalize', () => finalize(target, warnings ?? []), { admin: true, blocked }),
    ),
  ];
}

/**
 * @param {number} target
 * @param {string[]} warnings
 */
function finalize(target, warnings) {
  confirmDialog({
    title: 'Finalize upgrade',
    text: [
      `Raise the cluster version to ${target}? This rules out a rollback: the previous release `,
      'can no longer join. The only way back is to restore a backup that was taken before.',
      ...warnings.map((warning) => ` Warning: ${warning}.`),
    ],
    action: 'Finalize',
    submit: () => api.post('cluster/upgrade/finalize'),
    done: 'Upgrade finalized',
  });
}

/** @param {Api.BackupStatus} status */
function lastBackupView({ last_success: last, max_age: maxAge, is_overdue: isOverdue }) {
  const overdue = isOverdue && status('Overdue', 'warn');
  return facts([
    ['Last success', inline(relativeTime(last, 'Never'), overdue)],
    ['Alarm', maxAge ? `After ${maxAge}` : prose('Off. Set `cluster.max_backup_age`.')],
  ]);
}

/** There is no download, because a browser could not tell a truncated backup from a whole one. */
function backupCommands() {
  const backup =
    'Run `quorate backup create FILE` on a core, or elsewhere with `--admin URL` and an admin ' +
    'key. It saves users, rules, retained messages, persistent sessions, streams, queues, sinks ' +
    'and sources while the cluster runs, and verifies the file. `--recipient KEY` encrypts it, ' +
    'and `--from DIR` reads stopped cores. Once the file is safe, run `quorate backup record`.';
  const restore =
    'Run `quorate backup restore FILE` on one empty core. It forms a new cluster. ' +
    'For a trial, add `--pause-connectors`.';
  const recover =
    'If half or more of the cores are lost for good, run `quorate cluster recover` on one that ' +
    'is left. The latest writes may be lost; `--dry-run` shows which.';
  return facts([
    ['Back up', prose(backup)],
    ['Restore', prose(restore)],
    ['Recover a quorum', prose(recover)],
  ]);
}
