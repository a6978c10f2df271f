const { setTimeout: sleep } = require('node:timers/promises');

/** The limit of every wait. It allows for a debug binary on a busy machine. */
const TIMEOUT_MS = 30_000;

/** Polls `condition` until it returns a truthy value without throwing, and returns that value. */
async function waitUntil(condition, { timeoutMs = TIMEOUT_MS, intervalMs = 100 } = {}) {
  const deadline = Date.now() + timeoutMs;
  for (;;) {
    let cause;
    try {
      const value = await condition();
      if (value) return value;
    } catch (error) {
      cause = error;
    }
    if (Date.now() > deadline) throw new Error(`timed out waiting for ${condition}`, { cause });
    await sleep(intervalMs);
  }
}

module.exports = { TIMEOUT_MS, waitUntil };
