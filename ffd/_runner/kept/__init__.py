"""Keep, report and verify the checkpoints of a task with `checkpoint.each`."""
