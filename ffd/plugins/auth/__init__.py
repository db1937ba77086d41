"""Authentication plugins: `local` checks user IDs, `tokens` static bearer tokens, and `oidc` single sign-on tokens."""
