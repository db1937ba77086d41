"""The programs that run beside a task's own. They need only the standard library of Python 3.9."""
