"""This installation of ffd and its machine, for the daemon, its plugins and the CLI.

The modules are mostly independent:

    the daemon's settings      `config`
    this copy of ffd           `installation`, `sdk_files`, `web_links`
    the files that tasks use   `submitted`, `read_recorder`, `file_changes`
    disks                      `atomic_file`, `presence`, `free_space`, `tree_size`, `cleaned_dirs`
    processes                  `open_files`, `variables`, `blas_threads`
"""
