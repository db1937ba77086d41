"""Authentication plugins: `local` checks the caller's user ID, and `tokens` checks bearer tokens against a file."""
