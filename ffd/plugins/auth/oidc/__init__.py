"""Single sign-on with OpenID Connect.

* `settings` defines the `[oidc]` table.
* `auth` is the plugin. It verifies tokens and caches the results.
* `keys` fetches and caches each issuer's signing keys.
* `token_type` refuses tokens of another kind than the expected one.
* `userinfo` adds the claims from the issuer's UserInfo endpoint.
* `claims` checks a verified token's claims and turns them into a user with roles.
"""
