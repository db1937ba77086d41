"""The gang scheduler: fair-share ordering, scored placement, backfill and preemption.

Start with `cycle`, which reads the state and returns proposals.
"""
