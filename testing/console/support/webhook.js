const { once } = require('node:events');
const http = require('node:http');
const { after, before } = require('node:test');

/** Gives the current file an HTTP server for sinks to deliver to. */
function webhook() {
  const endpoints = new Map();
  const server = http.createServer((request, response) => {
    const { url, headers } = request;
    const endpoint = endpoints.get(url.split('?')[0]);
    if (!endpoint) return response.writeHead(404).end();
    let body = '';
    request.setEncoding('utf8').on('data', (chunk) => (body += chunk));
    request.on('end', () => {
      if (endpoint.status === 200) endpoint.accepted.push({ url, headers, body });
      response.writeHead(endpoint.status).end(endpoint.text);
    });
  });
  before(() => once(server.listen(0, '127.0.0.1'), 'listening'));
  after(() => server.close().closeAllConnections());

  return {
    /** Serves `/NAME` with the `status` and `text` of the result, which a test may change. */
    endpoint(name, response) {
      const url = `http://127.0.0.1:${server.address().port}/${name}`;
      const endpoint = { url, status: 200, accepted: [], ...response };
      endpoints.set(`/${name}`, endpoint);
      return endpoint;
    },
  };
}

module.exports = { webhook };
