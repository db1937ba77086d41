"""The parts of the client that need all of ffd. The standalone SDK lacks this package."""
