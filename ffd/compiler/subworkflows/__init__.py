"""Compile the sub-workflows that tasks include with `use`. `workflow.copies` runs them.

Start with `resolution`. It finds each file through `library`, and `inlining` adds the file's tasks to the parent.

A *copy* is one instance of a sub-workflow. A task with `foreach` or `matrix` has one for each item.
"""
