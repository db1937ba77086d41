"""Recognize the mistakes of people who come from other tools, and say what to write instead.

- `foreign_files` and `foreign_fields` improve the errors for a file that is invalid anyway.
- `states`, `variables` and `distributed` only add warnings, and never change the compiled workflow.
- `programs` applies those checks to one task.
"""
