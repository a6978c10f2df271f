// Checks the console's types against the OpenAPI description of the binary under test.
const { spawnSync } = require('node:child_process');
const fs = require('node:fs');
const path = require('node:path');
const { default: generateTypes, astToString } = require('openapi-typescript');
const { Cluster } = require('./support/cluster');

const CONSOLE = path.join(__dirname, '../../node/console');
// Named in the console's tsconfig.json. A file in its directory would make Cargo rebuild the node.
const API_TYPES = path.join(__dirname, '../../target/console-api.d.ts');

async function fetchDescription() {
  const cluster = new Cluster();
  try {
    await cluster.start('--cores', '1', '--replicants', '1');
    return await cluster.get('openapi.json');
  } finally {
    await cluster.stop();
  }
}

async function main() {
  const types = await generateTypes(await fetchDescription(), {
    rootTypes: true,
    rootTypesNoSchemaPrefix: true,
    // A request may omit a field that has a default.
    defaultNonNullable: false,
    emptyObjectsUnknown: true,
  });
  fs.mkdirSync(path.dirname(API_TYPES), { recursive: true });
  fs.writeFileSync(API_TYPES, `export as namespace Api;\n${astToString(types)}`);

  // `tsc` is the current TypeScript. openapi-typescript needs the API of version 5 as `typescript`.
  const compiler = path.join(path.dirname(require.resolve('tsc/package.json')), 'bin/tsc');
  const tsc = [compiler, '--project', CONSOLE];
  process.exitCode = spawnSync(process.execPath, tsc, { stdio: 'inherit' }).status ?? 1;
}

main();
