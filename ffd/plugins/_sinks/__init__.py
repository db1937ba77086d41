"""The built-in destinations for event export. `plugins.event_sink` defines their interface."""
