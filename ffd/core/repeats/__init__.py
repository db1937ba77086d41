"""Read what a repeat (`--from RUN`) needs from an earlier run. Start with `stored_run`."""
