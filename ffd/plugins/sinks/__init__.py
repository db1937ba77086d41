"""The built-in destinations for event export. `plugins.event_sink` defines their interface.

Start with `loader`, which finds the sinks' classes, and then read `webhook` as an example of a sink.
"""
