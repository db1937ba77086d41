"""Commands for logins, roles and secrets."""
