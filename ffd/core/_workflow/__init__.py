"""A workflow in memory: its DAG, fan-outs, outputs and retry plans."""
