"""Keep, report and verify the checkpoints of a task with `checkpoint.each`.

Other tasks read each checkpoint, but the program may delete old ones first. To *keep* a checkpoint is to protect it
with hard links. The daemon *releases* it when it is no longer needed, and the wrapper *evicts* it if space runs short.

Start with `watch`, which runs the program. It drives `keeper`, which uses `links`, `space` and `rollbacks`.
"""
