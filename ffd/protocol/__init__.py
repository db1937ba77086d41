"""Code shared by the API client and server: addresses, data types, and the wire encoding of messages and errors.

This package opens no connections and contains no workflow logic.
"""

from ffd._compat import moved

moved.install()
