// Runs the npm package `oidc-provider` for oidc_provider.py, which passes the settings as JSON. Apart from rotating
// refresh tokens and the optional features that ffd uses, it keeps the package's defaults.
import { generateKeyPairSync } from "node:crypto";
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import Provider, { errors } from "oidc-provider";

const { issuer, host, port, certificate, resource, clients, users, lifetime_s } = JSON.parse(process.argv[2]);
const key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" });

const provider = new Provider(issuer, {
  clients,
  jwks: { keys: [key] },
  cookies: { keys: ["test"] },
  claims: { openid: ["sub"], profile: ["name", "preferred_username"], groups: ["groups"] },
  findAccount: (ctx, sub) => users[sub] && { accountId: sub, claims: () => ({ sub, ...users[sub] }) },
  extraTokenClaims: (ctx, token) => users[token.accountId],
  rotateRefreshToken: true,
  ttl: { AccessToken: lifetime_s, IdToken: lifetime_s },
  features: {
    deviceFlow: { enabled: true },
    revocation: { enabled: true },
    resourceIndicators: {
      getResourceServerInfo(ctx, indicator) {
        if (indicator !== resource) throw new errors.InvalidTarget();
        return { scope: "groups", accessTokenFormat: "jwt" };
      },
    },
  },
});

const pem = certificate && readFileSync(certificate);
const server = pem ? https.createServer({ key: pem, cert: pem }) : http.createServer();
server.on("request", provider.callback()).listen(port, host);
