"""What client and server of the API share: addresses, shapes, and how they and errors become messages and back.

Never here: a connection, a server, or a decision.
"""

from ffd import moved

moved.install()
