"""Find the classes of the configured sinks."""

from ffd.core.text import did_you_mean
from ffd.errors import WrongSettings
from ffd.host.config import extensions
from ffd.host.installation import extra_hint
from ffd.plugins.event_sink import SinkType
from ffd.plugins.support.export_settings import KINDS, NOTICES_KIND, ExportSettings


def load_sink_types(settings: ExportSettings) -> dict[str, SinkType]:
    """Import the class of each configured kind. Raises WrongSettings if a kind is unknown or lacks its library."""
    targets = extensions.places("ffd.sink")
    sink_types = {}
    for index, sink in enumerate(settings.sinks):
        kind, field = sink.kind, f"export.sinks[{index}].kind"
        if kind == NOTICES_KIND:  # It is part of the daemon, which adds it.
            continue
        if kind not in targets:
            kinds = sorted({*targets, NOTICES_KIND})
            hint = did_you_mean(kind, kinds) or f"available kinds: {', '.join(kinds)}"
            raise WrongSettings(f"the sink {sink.name} has the unknown kind {kind!r}", hint=hint, field=field)
        try:
            sink_types[kind] = extensions.load(targets[kind])
        except (ImportError, AttributeError) as error:
            hint = extra_hint(kind) if kind in KINDS else ""
            raise WrongSettings(f"the sink {sink.name} cannot be loaded: {error}", hint=hint, field=field) from error
    return sink_types
