"""The web interface: its pages in `static/`, the code that serves them, and links to them."""
