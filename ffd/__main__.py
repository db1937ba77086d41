"""Run the command line as `python -m ffd`, which is how the single executable starts it."""

from ffd.cli.main import main

if __name__ == "__main__":
    main()
