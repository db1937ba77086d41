"""Plugins for storage, runtimes, logs and authentication.

`ports` defines the interfaces, and `registry` finds the implementations. A plugin may import the core, `ports` and
`ffd.errors`, but never another plugin, the daemon or the API.
"""

from ffd._compat import moved

moved.install()
