/** Every page of the console, and its place in the navigation. */

import { currentTenant, isConfined } from './lib/session.js';
import { alarmsPage } from './pages/alarms.js';
import { apiKeysPage } from './pages/api-keys.js';
import { auditPage } from './pages/audit.js';
import { authenticatorsPage } from './pages/authenticators.js';
import { bansPage } from './pages/bans.js';
import { clientPage } from './pages/client.js';
import { clientsPage } from './pages/clients.js';
import { clusterPage } from './pages/cluster.js';
import { configPage } from './pages/config.js';
import { delayedPage } from './pages/delayed.js';
import { disconnectsPage } from './pages/disconnects.js';
import { groupsPage } from './pages/groups.js';
import { historyPage } from './pages/history.js';
import { listenersPage } from './pages/listeners.js';
import { nodePage } from './pages/node.js';
import { notFoundPage } from './pages/not-found.js';
import { operationsPage } from './pages/operations.js';
import { operatorsPage } from './pages/operators.js';
import { overviewPage } from './pages/overview.js';
import { publishPage } from './pages/publish.js';
import { queuePage } from './pages/queue.js';
import { queuesPage } from './pages/queues.js';
import { retainedPage } from './pages/retained.js';
import { revocationsPage } from './pages/revocations.js';
import { routesPage } from './pages/routes.js';
import { ruleTesterPage } from './pages/rule-tester.js';
import { rulesPage } from './pages/rules.js';
import { schemasPage } from './pages/schemas.js';
import { sessionsPage } from './pages/sessions.js';
import { shardsPage } from './pages/shards.js';
import { sinkPage } from './pages/sink.js';
import { sinksPage } from './pages/sinks.js';
import { sourcePage } from './pages/source.js';
import { sourcesPage } from './pages/sources.js';
import { streamPage } from './pages/stream.js';
import { streamsPage } from './pages/streams.js';
import { subscribersPage } from './pages/subscribers.js';
import { tenantOverviewPage } from './pages/tenant-overview.js';
import { tenantsPage } from './pages/tenants.js';
import { tokensPage } from './pages/tokens.js';
import { topicsPage } from './pages/topics.js';
import { tracePage } from './pages/trace.js';
import { trafficPage } from './pages/traffic.js';
import { usersPage } from './pages/users.js';

/** @import { Child } from './lib/dom.js' */
/** @import { IconName } from './lib/icons.js' */

/**
 * @typedef {object} Page
 * @property {Child} [description] One sentence under the heading.
 * @property {Child} [actions] Buttons next to the heading.
 * @property {Child} content
 *
 * @typedef {object} Route
 * @property {string} path
 * @property {string} title
 * @property {(signal: AbortSignal) => Page} page The signal aborts when the page is left.
 * @property {IconName} [icon]
 * @property {boolean} [isClusterWide] Whether it is the same in every tenant, and closed to a key
 *   that is confined to one.
 * @property {Route} [parent] The list that a detail page belongs to.
 * @property {string} [subject] The parameter that names what a detail page shows.
 *
 * @typedef {{title?: string, routes: Array<Route & {icon: IconName}>}} RouteGroup
 */

/** @param {Route & {icon: IconName}} route */
const clusterWide = (route) => ({ ...route, isClusterWide: true });

/** @param {AbortSignal} signal */
const homePage = (signal) => (currentTenant() ? tenantOverviewPage(signal) : overviewPage(signal));

/** @type {RouteGroup[]} */
const NAVIGATION = [
  {
    routes: [
      { path: '/', title: 'Overview', icon: 'gauge', page: homePage },
      { path: '/topics', title: 'Topic tree', icon: 'tree', page: topicsPage },
      { path: '/traffic', title: 'Traffic', icon: 'bars', page: trafficPage },
      clusterWide({ path: '/alarms', title: 'Alarms', icon: 'bell', page: alarmsPage }),
    ],
  },
  {
    title: 'Cluster',
    routes: [
      clusterWide({ path: '/cluster', title: 'Topology', icon: 'network', page: clusterPage }),
      clusterWide({ path: '/listeners', title: 'Listeners', icon: 'port', page: listenersPage }),
      clusterWide({ path: '/tenants', title: 'Tenants', icon: 'building', page: tenantsPage }),
      clusterWide({
        path: '/operations',
        title: 'Operations',
        icon: 'server',
        page: operationsPage,
      }),
      clusterWide({ path: '/shards', title: 'Message log', icon: 'database', page: shardsPage }),
      clusterWide({
        path: '/history',
        title: 'Membership history',
        icon: 'history',
        page: historyPage,
      }),
      clusterWide({ path: '/tokens', title: 'Join tokens', icon: 'ticket', page: tokensPage }),
    ],
  },
  {
    title: 'Clients and sessions',
    routes: [
      { path: '/clients', title: 'Clients', icon: 'chip', page: clientsPage },
      { path: '/sessions', title: 'Sessions', icon: 'inbox', page: sessionsPage },
      { path: '/disconnects', title: 'Disconnects', icon: 'unplug', page: disconnectsPage },
    ],
  },
  {
    title: 'Topics',
    routes: [
      { path: '/routes', title: 'Routes', icon: 'route', page: routesPage },
      { path: '/groups', title: 'Shared groups', icon: 'share', page: groupsPage },
      { path: '/retained', title: 'Retained messages', icon: 'bookmark', page: retainedPage },
      { path: '/subscribers', title: 'Who receives', icon: 'target', page: subscribersPage },
    ],
  },
  {
    title: 'Streams and queues',
    routes: [
      { path: '/streams', title: 'Streams', icon: 'layers', page: streamsPage },
      { path: '/queues', title: 'Queues', icon: 'queue', page: queuesPage },
      { path: '/delayed', title: 'Delayed messages', icon: 'timer', page: delayedPage },
    ],
  },
  {
    title: 'Sinks and sources',
    routes: [
      { path: '/sinks', title: 'Sinks', icon: 'sink', page: sinksPage },
      { path: '/sources', title: 'Sources', icon: 'source', page: sourcesPage },
      { path: '/schemas', title: 'Schemas', icon: 'layers', page: schemasPage },
      { path: '/rule-tester', title: 'SQL rule tester', icon: 'funnel', page: ruleTesterPage },
    ],
  },
  {
    title: 'Access',
    routes: [
      clusterWide({
        path: '/authenticators',
        title: 'Authenticators',
        icon: 'lock',
        page: authenticatorsPage,
      }),
      { path: '/users', title: 'Users', icon: 'user', page: usersPage },
      { path: '/rules', title: 'Rules', icon: 'shield', page: rulesPage },
      { path: '/bans', title: 'Bans', icon: 'ban', page: bansPage },
      { path: '/revocations', title: 'Revocations', icon: 'unplug', page: revocationsPage },
      { path: '/api-keys', title: 'API keys', icon: 'key', page: apiKeysPage },
      { path: '/operators', title: 'Operators', icon: 'badge', page: operatorsPage },
      clusterWide({ path: '/audit', title: 'Audit log', icon: 'list', page: auditPage }),
    ],
  },
  {
    title: 'Tools',
    routes: [
      { path: '/publish', title: 'Publish and subscribe', icon: 'send', page: publishPage },
      { path: '/trace', title: 'Live trace', icon: 'pulse', page: tracePage },
      clusterWide({ path: '/config', title: 'Configuration', icon: 'sliders', page: configPage }),
    ],
  },
];

const LISTED = NAVIGATION.flatMap((group) => group.routes);
/** @param {string} path */
const listed = (path) => LISTED.find((route) => route.path === path);

const DETAILS = [
  { path: '/node', title: 'Node', parent: listed('/cluster'), subject: 'name', page: nodePage },
  { path: '/client', title: 'Client', parent: listed('/clients'), subject: 'id', page: clientPage },
  {
    path: '/stream',
    title: 'Stream',
    parent: listed('/streams'),
    subject: 'name',
    page: streamPage,
  },
  { path: '/queue', title: 'Queue', parent: listed('/queues'), subject: 'name', page: queuePage },
  { path: '/sink', title: 'Sink', parent: listed('/sinks'), subject: 'name', page: sinkPage },
  {
    path: '/source',
    title: 'Source',
    parent: listed('/sources'),
    subject: 'name',
    page: sourcePage,
  },
];

/** @param {Route} route */
function isOpen(route) {
  return !isConfined() || !(route.parent ?? route).isClusterWide;
}

/** The pages that the operator's key can use. */
export function navigation() {
  const groups = NAVIGATION.map((group) => ({ ...group, routes: group.routes.filter(isOpen) }));
  return groups.filter((group) => group.routes.length > 0);
}

/**
 * @param {string} path
 * @returns {Route}
 */
export function findRoute(path) {
  const route = listed(path) ?? DETAILS.find((detail) => detail.path === path);
  return route && isOpen(route) ? route : { path, title: 'Page not found', page: notFoundPage };
}
