"""Types that are stored inside the rows of `model`.

The modules do not depend on each other. Start with `core.model`, and read each type where a row refers to it.
"""
