"""Group the options of `ffd run` and `ffd submit` under headings in their help."""

import click

DEFAULT_SECTION = "Options"  # has the options that no other section lists
SECTIONS = {
    DEFAULT_SECTION: "",
    "Resources for COMMAND": (
        "--gpus --gpu-type --cpus --memory --nodes --launcher --timeout --total-timeout --retry --sbatch"
    ),
    "Sweeps and metrics for COMMAND": "--sweep --max-parallel --tensorboard --regex --minimize --maximize --mean-over",
    "Files and environment for COMMAND": "--checkpoint --input --data --exclude --no-code --image --env --secret",
    "Workflow": "--name --print --param --params-file --code --priority --after --notify --no-cache --accept-doubt",
    "Repeating or continuing a run": "--from --here --keep-checkpoints",
    "Temporary daemon": "--runtime --pretend --containers --state",
    "Connection": "--address --context --project --no-input",
}


def write_sections(context: click.Context, formatter: click.HelpFormatter) -> None:
    records = {}
    for option in context.command.get_params(context):
        if isinstance(option, click.Option) and (record := option.get_help_record(context)):
            records[max(option.opts, key=len)] = record
    sections = {}
    for title, flags in SECTIONS.items():
        sections[title] = [records.pop(flag) for flag in flags.split() if flag in records]
    sections[DEFAULT_SECTION] = list(records.values())
    for title, rows in sections.items():
        if rows:
            with formatter.section(title):
                formatter.write_dl(rows)
