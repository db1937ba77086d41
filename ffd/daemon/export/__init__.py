"""Event export: deliver the stored event log to sinks, at least once and in order.

    event log ─► event_reader ─► feed ─► sink ─► server
                                  │
    records ◄──── relay ◄────── cursor

A *sink* is a configured destination, such as Kafka or a webhook, and its *cursor* says how far it has got. Each sink
has a `feed`, which pulls from the log at the sink's own pace, so a slow sink needs no buffer. The `relay` runs the
feeds during a leader term, stores their cursors, and holds back retention.
"""
