"""Let a pod find the commands that `pip install` puts in `$HOME/.local/bin` if it cannot write to the image.

    the image's PATH    /opt/conda/bin:/usr/bin
    the task's PATH     /opt/conda/bin:/usr/bin:/ffd/home/.local/bin

The directory comes last, so it hides no other command. A manifest cannot refer to the image's PATH, so the shell or
Python that starts the program extends it. An empty or missing PATH stays as it is.

So does the PATH of a task that cannot write to its $HOME, such as /root. With a forbidden directory in PATH, starting a
missing command fails with EACCES, which a program that tests for the command does not expect.
"""

from ffd._portable.shell_files import load_shell

PATH_BY_SHELL = load_shell(__file__, "user_commands.sh")
PATH_BY_PYTHON = (
    "p, h = os.getenv('PATH'), os.getenv('HOME', ''); d = h + '/.local/bin'; "
    "p and d not in p.split(':') and os.access(h, os.W_OK) and os.environ.update(PATH=p + ':' + d); "
)
