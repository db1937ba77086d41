"""Commands that give access to the processes and files of a task."""
