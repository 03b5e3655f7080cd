// An OAuth2 server for the client credentials grant, with token introspection and revocation.
// usage: node server.js PORT TOKEN_LIFETIME_SECONDS
import { generateKeyPairSync } from "node:crypto";
import Provider from "oidc-provider";

const [port, lifetime] = process.argv.slice(2).map(Number);
const { privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });

const client = (id, secret, method) => ({
  client_id: id,
  client_secret: secret,
  token_endpoint_auth_method: method,
  grant_types: ["client_credentials"],
  response_types: [],
  id_token_signed_response_alg: "ES256",
  scope: "hooks",
});

new Provider(`http://127.0.0.1:${port}`, {
  jwks: { keys: [privateKey.export({ format: "jwk" })] },
  scopes: ["hooks"],
  clients: [
    // These characters must be form-encoded before they go into the Authorization header.
    client("basic:client", "p+ss w%rd:1", "client_secret_basic"),
    client("body-client", "p&ss=2", "client_secret_post"),
    client("consumer", "consumer-secret", "client_secret_post"),
  ],
  ttl: { ClientCredentials: lifetime },
  features: {
    clientCredentials: { enabled: true },
    devInteractions: { enabled: false },
    introspection: { enabled: true, allowedPolicy: () => true },
    // A request with the field `resource` gets a JWT for that audience.
    resourceIndicators: {
      getResourceServerInfo: () => ({ scope: "hooks", accessTokenFormat: "jwt", jwt: { sign: { alg: "ES256" } } }),
    },
    revocation: { enabled: true },
  },
}).listen(port, "127.0.0.1");
