# shellcheck shell=sh
# Append the directory in which pip installs commands for a user who is not root (see user_commands.py).
#
# There is no `export`: if the image has no PATH, each program must keep its own default.

case ":${PATH-}:" in :: | *":${HOME-}/.local/bin:"*) ;; *) [ ! -w "${HOME-}" ] || PATH=$PATH:$HOME/.local/bin ;; esac
