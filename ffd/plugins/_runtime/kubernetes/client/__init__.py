"""The Kubernetes API client: credentials, requests, watches and error handling."""
