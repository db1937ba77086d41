"""The checks behind `ffd why`, which explain why a task has not started."""
