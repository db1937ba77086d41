"""Detect this machine's resources, starting with `hardware`, and measure their use, starting with `use_sampler`."""
