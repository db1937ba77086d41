"""Track who has which value of a task's work queue, and decide when the queue starts over."""
