"""Tenants and quotas: the tenant tree, quota admission and fair share."""
