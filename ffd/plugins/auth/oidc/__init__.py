"""Single sign-on with OpenID Connect.

* `settings` defines the `[oidc]` table.
* `auth` is the plugin. It verifies tokens and caches the results.
* `keys` fetches and caches each issuer's signing keys.
* `claims` checks a verified token's claims and turns them into a user with roles.
"""
