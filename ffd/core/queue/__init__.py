"""The queue of tasks that are ready to be scheduled, and the batched processing of large workflows."""
