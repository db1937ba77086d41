"""Recognize the mistakes of people who come from other tools, and say what to write instead.

- `foreign_files` and `foreign_fields` improve the errors for a file that is invalid anyway.
- `states`, `variables`, `foreign_variables` and `distributed` only add warnings, and never change the result.
- `programs` applies those checks to one task.
- `typography` finds the curly quotes and long dashes of text that was copied from a web page.
"""
