"""The sections of `ffd --help` are the packages of `ffd.cli`."""

from ffd.cli import main


def test_each_command_is_listed_in_the_section_of_its_package():
    for name, entry in main.COMMANDS.items():
        assert entry.section == getattr(main, entry.target.partition(".")[0].upper()), name
