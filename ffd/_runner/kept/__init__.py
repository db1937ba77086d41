"""Keep, report and verify the checkpoints of a task with `checkpoint.each`.

Start with `watch`, which runs the program. `links` protects the checkpoints, and `space` evicts them.
"""
