"""Periodic background jobs: retention, archiving, log shipping and schedules."""
