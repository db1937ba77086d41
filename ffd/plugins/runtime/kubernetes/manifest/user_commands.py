"""Let a pod find the commands that `pip install` puts in `$HOME/.local/bin` if it cannot write to the image.

    the image's PATH    /opt/conda/bin:/usr/bin
    the task's PATH     /opt/conda/bin:/usr/bin:/ffd/home/.local/bin/

The directory comes last, so it hides no other command. A manifest cannot refer to the image's PATH, so the shell or
Python that starts the program extends it. Neither exports a missing PATH, because each program has its own default.

The final slash matters to scripts that look for `:$HOME/.local/bin:` in PATH. If they found it, they would not put the
directory first, and uv's installer would not write the file `env` that its users source.

PATH stays as it is if the task cannot write to its $HOME, such as /root. With a forbidden directory in PATH, starting a
missing command fails with EACCES, which a program that tests for the command does not expect.
"""

PATH_BY_SHELL = '[ -w "${HOME-}" ] && PATH=$PATH:$HOME/.local/bin/\n'
PATH_BY_PYTHON = (
    "p, h = os.getenv('PATH'), os.getenv('HOME', ''); "
    "p and os.access(h, os.W_OK) and os.environ.update(PATH=p + ':' + h + '/.local/bin/'); "
)
