const assert = require('node:assert/strict');
const { suite } = require('./support/suite');
const { waitUntil } = require('./support/wait');

const { cluster, test } = suite({ options: ['--demo'] });

test('the link of quorate dev logs in, and the console shows live data', async (tab) => {
  await tab.page.goto(cluster.link);
  await tab.heading('Overview').waitFor();
  assert.equal(tab.page.url(), `${cluster.url}/#/`);

  await tab.sees('3 of 3 up', tab.region('Health'));
  await waitUntil(async () => /Connected clients\s+1\d\d\s/.test(await tab.main.innerText()));
  await tab.checkAccessibility();

  await tab.visit('Topology');
  await tab.node(/^core\d@\S+, Leader/).waitFor();
  await tab.node(/^rep2@\S+, Ready, follows core\d/).waitFor();

  await tab.visit('Clients');
  await tab.seesRow('Clients', 'austin-climate-01', 'Connected');
  await cluster.connect('a-new-client');
  await tab.seesRow('Clients', 'a-new-client', 'Connected', 'rep2@');
});
