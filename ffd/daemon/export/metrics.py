"""The Prometheus metrics of event export. Only the leader has them, and each sink's series start at 0."""

from collections.abc import Callable, Iterable, Sequence

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from ffd.protocol.export_shapes import SinkStatus

METRICS: dict[str, tuple[str, Callable[[SinkStatus], float]]] = {
    "ffd_export_lag_seconds": ("Age of the oldest event that the sink still needs", lambda sink: sink.lag_ms / 1000),
    "ffd_export_failing": ("1 while deliveries to the sink fail", lambda sink: sink.state == "failing"),
    "ffd_export_events_total": ("Events that the sink acknowledged", lambda sink: sink.sent_count),
    "ffd_export_errors_total": ("Failed connections and deliveries", lambda sink: sink.error_count),
    "ffd_export_skipped_total": ("Events that the sink refused", lambda sink: sink.skipped_count),
    "ffd_export_shortened_total": ("Events sent without their large fields", lambda sink: sink.shortened_count),
    "ffd_export_gaps_total": ("Workflows removed before the sink had their events", lambda sink: sink.gap_count),
}


class SinkCollector(Collector):
    """A collector that reads the status of each sink at scrape time."""

    def __init__(self, read: Callable[[], Sequence[SinkStatus]]) -> None:
        self._read = read

    def collect(self) -> Iterable[Metric]:
        sinks = self._read()
        for name, (text, value_of) in METRICS.items():
            family = (CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily)(
                name, text, labels=["sink"]
            )
            for sink in sinks:
                family.add_metric([sink.name], float(value_of(sink)))
            yield family
