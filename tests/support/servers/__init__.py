"""Real servers for the tests marked `server`, one module for each. `lifecycle` has the shared code."""
