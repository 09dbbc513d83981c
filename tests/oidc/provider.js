// A real OpenID provider for the tests: it signs in any user name, with that user's groups from GROUPS.
// Usage: node provider.js PORT REDIRECT_URL CLIENT_SECRET; GROUPS is JSON, a list of groups by name.
// A user who is not in GROUPS gets no such claim, and one whose name ends in "-userinfo" gets it only from UserInfo.
import { Provider } from 'oidc-provider';

const [port, redirectUrl, clientSecret] = process.argv.slice(2);
const groups = JSON.parse(process.env.GROUPS);

const provider = new Provider(`http://127.0.0.1:${port}`, {
  clients: [
    {
      client_id: 'collegium',
      client_secret: clientSecret,
      redirect_uris: [redirectUrl],
      response_types: ['code'],
      grant_types: ['authorization_code'],
    },
  ],
  claims: { openid: ['sub'], profile: ['preferred_username', 'groups'] },
  conformIdTokenClaims: false,
  cookies: { keys: ['only for tests'] },
  findAccount: (_context, id) => ({
    accountId: id,
    claims: (use) => ({
      sub: id,
      preferred_username: id,
      groups: use === 'id_token' && id.endsWith('-userinfo') ? undefined : groups[id],
    }),
  }),
  pkce: { required: () => true },
});

provider.listen(Number(port), '127.0.0.1', () => console.log('listening'));
