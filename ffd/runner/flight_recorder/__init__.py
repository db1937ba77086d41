"""Report the dumps that PyTorch's flight recorder writes when an NCCL collective times out (see `ffd.core.hangs`).

`watch` runs in the task wrapper. When the program fails or is stopped, `report` looks for the dumps of the replica's
ranks, and `dumps` reads them in a process of its own.

ffd sets none of PyTorch's variables, because moving the dumps would break the tools that users have for them.
"""
