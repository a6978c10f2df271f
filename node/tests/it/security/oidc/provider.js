// An OpenID Connect provider that issues JWT access tokens through the client credentials grant.
//
//   node provider.js PORT RS256|ES256
//
// Each start generates a new signing key. The process exits when its stdin closes.
'use strict';

const { generateKeyPairSync } = require('node:crypto');
const { pathToFileURL } = require('node:url');

const [port, alg] = process.argv.slice(2);

// The lifetime of each client's tokens, in seconds.
const LIFETIMES = { alice: 3600, bob: 3600, 'short-lived': 8 };

const ACL = [
  { permission: 'allow', action: 'all', topic: 'devices/${username}/#' },
  { permission: 'allow', action: 'subscribe', topic: 'news' },
  { permission: 'deny', action: 'all', topic: '#' },
];

function generateKey() {
  const { privateKey } =
    alg === 'RS256'
      ? generateKeyPairSync('rsa', { modulusLength: 2048 })
      : generateKeyPairSync('ec', { namedCurve: 'P-256' });
  return privateKey.export({ format: 'jwk' });
}

async function main() {
  // The package is an ES module, and only `require` searches NODE_PATH.
  const { Provider } = await import(pathToFileURL(require.resolve('oidc-provider')));
  const provider = new Provider(`http://127.0.0.1:${port}`, {
    jwks: { keys: [generateKey()] },
    clients: Object.keys(LIFETIMES).map((name) => ({
      client_id: name,
      client_secret: 'secret',
      token_endpoint_auth_method: 'client_secret_post',
      id_token_signed_response_alg: alg,
      grant_types: ['client_credentials'],
      response_types: [],
    })),
    features: {
      devInteractions: { enabled: false },
      clientCredentials: { enabled: true },
      resourceIndicators: {
        getResourceServerInfo: (_context, audience) => ({
          audience,
          scope: '',
          accessTokenFormat: 'jwt',
          jwt: { sign: { alg } },
        }),
      },
    },
    ttl: { ClientCredentials: (_context, _token, client) => LIFETIMES[client.clientId] },
    extraTokenClaims: () => ({ acl: ACL }),
  });
  provider.on('server_error', (_context, error) => console.error(error));
  provider.listen(Number(port), '127.0.0.1');
  process.stdin.on('end', () => process.exit()).resume();
}

main();
