"""Guess what the tasks of real workflows produce, so that a forecast includes the tasks that depend on them.

* `output_uses` finds the parts of each output that expressions read.
* `placeholders` chooses values for those parts.
* `guesses` gives the values to simulated attempts, and lists them in the notes.
* `checkpoints` makes a task with `checkpoint.each` save checkpoints for its readers.
* `outcomes` explains the tasks that failed or were skipped, and the runs that wait for a person.
"""
