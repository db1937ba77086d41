"""Find the trials of a run, the best one and its directory. Both the handlers and the views need them."""
