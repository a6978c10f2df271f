// Runs MQTT.js interoperability scenarios over one transport and protocol version.
//
// Prints `ok NAME` for each scenario that passes. The Rust test in ../paho_mqttjs.rs passes the
// scenario names, which are listed in ../matrix.rs.

"use strict";

const { randomBytes } = require("node:crypto");
const { parseArgs } = require("node:util");
const { Broker } = require("./client.js");

const scenarios = {
  ...require("./both_versions.js").scenarios,
  ...require("./only_v5.js").scenarios,
};

async function main() {
  const text = { type: "string" };
  // `--port` is given once per broker node, and `--ca` is the CA certificate file for TLS.
  const { values, positionals } = parseArgs({
    options: { transport: text, version: text, port: { ...text, multiple: true }, ca: text },
    allowPositionals: true,
  });
  // `Broker` holds the connection settings, and scenarios use it to connect their clients.
  const broker = new Broker(values);
  let hasFailed = false;
  for (const scenario of positionals) {
    try {
      // Other tests share the cluster, so topics and client IDs get a random prefix.
      await scenarios[scenario](broker, `${scenario}-${randomBytes(6).toString("hex")}`);
      console.log("ok", scenario);
    } catch (error) {
      hasFailed = true;
      console.log("FAILED", scenario);
      console.log(error.stack);
    }
  }
  // Exit explicitly: a failed scenario leaves its connections open.
  process.exit(hasFailed ? 1 : 0);
}

main();
