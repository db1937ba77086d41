"""Tenants and quotas: the tenant tree, quota admission and fair share.

Start with `tenant_tree`, on which `admission`, `fair_share` and `guarantee` build. For usage, read `accounting`.
"""
