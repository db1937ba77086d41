"""Handle the checkpoints that a task saves for other tasks, and warn of trouble with them."""
