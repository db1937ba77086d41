"""The dashboard `ffd tui`: live lists and answers in a terminal, and keys that act.

`app` is the program; `feed` alone talks to the daemon; `screens` say what is shown and which keys there are; `widgets`
draw it. Each screen is drawn from pages of the client and an instant, nothing else.
Never here: decisions about workflows, or words for pages (`ffd.view`).
"""

from ffd import moved

moved.install()
