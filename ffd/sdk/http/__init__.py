"""HTTP connections, TLS, error responses and retries for the SDK's clients."""
