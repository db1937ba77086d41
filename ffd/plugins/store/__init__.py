"""Stores, which persist the current state (rows), the event log and the leader lease.

`sqlite`, `postgres` and `memory` implement `ports.Store` and behave identically. They share `event_log` (encoding and
hash chain) and `lease` (leader election). Stores treat rows as opaque bytes.
"""
