"""The gang scheduler: fair-share ordering, scored placement, backfill and preemption.

Start with `cycle`, which proposes the gangs to start or preempt.
"""
