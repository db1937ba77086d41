"""The daemon's settings, and the discovery of plugins that add to them."""
