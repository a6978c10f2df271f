const assert = require('node:assert/strict');
const { after, before, test } = require('node:test');
const { Cluster } = require('./cluster');
const { Tab, launchBrowser } = require('./tab');

/**
 * Gives the current file or `describe` block a browser and a cluster, which is started with
 * `options` and then passed to `prepare`. The returned `test` runs its body with a new `Tab`.
 */
function suite({ options = [], prepare } = {}) {
  const cluster = new Cluster();
  let browser;
  before(async () => {
    await cluster.start(...options);
    await prepare?.(cluster);
    browser = await launchBrowser();
  });
  after(async () => {
    await cluster.stop();
    await browser?.close();
  });

  async function run(context, body) {
    const tab = await Tab.open(browser, cluster);
    try {
      await body(tab);
      assert.deepEqual(tab.problems, []);
    } catch (error) {
      const content = await tab.page.locator('body').innerText();
      context.diagnostic([...tab.problems, tab.page.url(), content.slice(0, 3000)].join('\n'));
      throw error;
    } finally {
      await tab.page.context().close();
    }
  }
  return { cluster, test: (name, body) => test(name, (context) => run(context, body)) };
}

module.exports = { suite };
