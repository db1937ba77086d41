"""Listeners, and the limits on connections and request rates."""
