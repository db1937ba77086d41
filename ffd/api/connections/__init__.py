"""Listeners, and the limits on connections and request rates.

Start with `listen`, which binds the sockets. `rate_limits` and `inflight` then limit the requests.
"""
