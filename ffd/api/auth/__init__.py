"""Authentication, authorization and the audit log. Start with `authz`."""
