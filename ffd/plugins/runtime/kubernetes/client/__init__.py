"""The Kubernetes API client: credentials, requests, watches and error handling.

Start with `api`, which sends the requests, and then read `reflector`, which caches and watches objects. `kubeconfig`
loads the credentials.
"""
