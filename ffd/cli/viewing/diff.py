"""The `ffd diff` command, which prints what the daemon finds to differ between two runs."""

import sys

import click

from ffd.cli import output, refs
from ffd.cli.session import ClientCommand, Session, pass_session
from ffd.display import terminal
from ffd.display.run_diff import diff_text


@click.command(cls=ClientCommand)
@click.argument("a", type=refs.WORKFLOW, metavar="A")
@click.argument("b", type=refs.WORKFLOW, metavar="B")
@output.object_option
@pass_session
def diff(session: Session, a: refs.Target, b: refs.Target, form: str) -> None:
    """Show what differs between two runs.

    Compares the parameters, the definition, the code, the Python packages, the images, the inputs, the attempts and
    the GPUs, shows the final outputs, and lists what ffd cannot see. A difference need not be the reason why the
    outputs differ.

    Name a run of another project by its ID. The exit code is 0 whether or not the runs differ.

    \b
      ffd diff train.3 train.4
      ffd diff train.3 train.4 -o json
    """
    page = session.read(lambda client: client.diff(a.workflow, b.workflow))
    names = "\n".join(terminal.cell(f"{each.kind}/{each.name}") for each in page.differences)
    if form == "name":
        output.write(f"{names}\n" if names else "")
    else:
        output.emit_object(page, form, lambda: diff_text(page, terminal.use_color(sys.stdout)), "")
