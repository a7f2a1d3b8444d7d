// A real OpenID Connect provider, from the package oidc-provider: node provider.js PORT
//
// `PUT /settings` sets its client, its users with their groups, and the names of its keys. The
// first key signs.

const { generateKeyPairSync } = require('node:crypto');
const { createServer } = require('node:http');
const { json } = require('node:stream/consumers');

const port = Number(process.argv[2]);
const issuer = `http://127.0.0.1:${port}`;
const FORM = '<form><label>Account <input name="user"></label><button>Enter</button></form>';
const keys = new Map();
let provider;

function key(kid) {
  if (!keys.has(kid)) {
    const { privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 });
    keys.set(kid, { ...privateKey.export({ format: 'jwk' }), kid });
  }
  return keys.get(kid);
}

async function configure({ client, users, kids, groupsInToken }) {
  const { default: Provider } = await import(require.resolve('oidc-provider'));
  provider = new Provider(issuer, {
    clients: [client],
    jwks: { keys: kids.map(key) },
    cookies: { keys: ['the key of the cookies of the tests'] },
    pkce: { required: () => true },
    claims: { openid: ['sub'], profile: ['preferred_username', 'groups'] },
    conformIdTokenClaims: !groupsInToken,
    // Its own pages load fonts from the internet.
    features: { devInteractions: { enabled: false } },
    renderError: (context, error) => (context.body = error),
    findAccount: (_, id) => ({
      accountId: id,
      claims: () => ({ sub: id, preferred_username: id.slice(3), groups: users[id.slice(3)] }),
    }),
  });
}

/** The user "cancel" refuses the sign-in. */
async function signIn(request, response, user) {
  const { params } = await provider.interactionDetails(request, response);
  const accountId = `id-${user}`;
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  const done = { login: { accountId }, consent: { grantId: await grant.save() } };
  const result = user === 'cancel' ? { error: 'access_denied' } : done;
  await provider.interactionFinished(request, response, result);
}

createServer(async (request, response) => {
  const { pathname, searchParams } = new URL(request.url, issuer);
  if (pathname === '/settings') {
    await configure(await json(request));
    response.end();
  } else if (!pathname.startsWith('/interaction/')) provider.callback()(request, response);
  else if (searchParams.has('user')) await signIn(request, response, searchParams.get('user'));
  else response.setHeader('Content-Type', 'text/html').end(FORM);
}).listen(port, '127.0.0.1');
