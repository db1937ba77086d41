"""Commands that set up and maintain a daemon, and configure the client.

Start with the module that is named after the command, such as `daemon` or `doctor`. `backup` also has `ffd restore`,
and `config` also has `ffd ctx`.
"""
