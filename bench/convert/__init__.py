"""Make the benchmarks' input files from local clones of the public traces: `python -m bench.convert`.

Each source has a module whose `convert` takes the clone's directory and returns the text of each file by its path.
Only the fields that the benchmarks read are kept. Nothing here uses ffd's code or the network.
"""
