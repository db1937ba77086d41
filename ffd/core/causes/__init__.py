"""Name what went wrong: the `reasons` of a cause, the `doubt_kinds`, and the `program_error` in a log."""
