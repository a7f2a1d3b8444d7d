// Runs operations with graphql-ws on one WebSocket. Arguments: the URL and a token. Each line of
// the input is an operation with a name, and each line of the output a result with that name.
const { createInterface } = require('node:readline');
const { buildClientSchema, getIntrospectionQuery, parse, validate } = require('graphql');
const { createClient } = require('graphql-ws');

const [url, token] = process.argv.slice(2);
const client = createClient({
  url,
  webSocketImpl: require('ws'),
  connectionParams: { Authorization: `Bearer ${token}` },
  keepAlive: 100,
  retryAttempts: 0,
});
const print = (name, result) => console.log(JSON.stringify([name, result]));

async function main() {
  const { value } = await client.iterate({ query: getIntrospectionQuery() }).next();
  const schema = buildClientSchema(value.data);
  for await (const line of createInterface({ input: process.stdin })) {
    const { name, ...operation } = JSON.parse(line);
    print(name, { valid: validate(schema, parse(operation.query)).length === 0 });
    client.subscribe(operation, {
      next: (result) => print(name, result),
      error: (error) => print(name, Array.isArray(error) ? { errors: error } : { closed: error.code }),
      complete: () => print(name, 'complete'),
    });
  }
}

main().catch((error) => print('start', { closed: error.code, reason: error.reason ?? String(error) }));
