"""Test plugin lookup by name and constructor argument injection, including from a source tree."""

from pathlib import Path

import pytest

from ffd.errors import PluginError, WrongSettings
from ffd.host.config import extensions
from ffd.plugins import registry
from ffd.plugins.store.memory import MemoryStore


def test_every_builtin_plugin_can_be_found_and_imported() -> None:
    assert {"memory", "sqlite"} <= set(registry.names("store"))
    assert {"local", "virtual"} <= set(registry.names("runtime"))
    for kind in ("store", "runtime", "logs", "auth"):
        assert registry.names(kind)
        for name in registry.names(kind):
            assert isinstance(registry.find(kind, name), type)


def test_builtin_plugins_are_found_without_entry_points(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(extensions, "_installed_entry_points", lambda group: [])
    assert registry.find("store", "memory") is MemoryStore


def test_unknown_plugin_name_suggests_a_close_match() -> None:
    with pytest.raises(PluginError) as caught:
        registry.find("store", "sqlit")
    assert caught.value.hint == "did you mean sqlite?" and caught.value.field == "daemon.store"


def test_plugin_may_have_annotations_that_only_a_type_checker_knows(monkeypatch: pytest.MonkeyPatch) -> None:
    class Typed:
        def __init__(self, state_dir: OnlyForTypeCheckers) -> None:  # noqa: F821
            self.state_dir = state_dir

    monkeypatch.setattr(registry, "find", lambda kind, name: Typed)
    assert registry.make("store", "typed", {"state_dir": Path("/x")}).state_dir == Path("/x")


def test_plugin_receives_only_the_arguments_it_declares(monkeypatch: pytest.MonkeyPatch) -> None:
    class Picky:
        def __init__(self, state_dir: Path, *, color: str = "red") -> None:
            self.arguments = (state_dir, color)

    monkeypatch.setattr(registry, "find", lambda kind, name: Picky)
    plugin = registry.make("store", "picky", {"state_dir": Path("/x"), "pretend": "1x1:T4"})
    assert plugin.arguments == (Path("/x"), "red")
    with pytest.raises(PluginError, match="requires the unknown constructor argument 'state_dir'"):
        registry.make("store", "picky", {"pretend": ""})


@pytest.mark.parametrize("bundle", ["", "/bundle"])
def test_the_single_executable_says_why_a_plugin_is_missing(monkeypatch: pytest.MonkeyPatch, bundle: str) -> None:
    monkeypatch.setattr(registry, "bundle_dir", lambda: bundle)
    with pytest.raises(WrongSettings) as caught:
        registry.find("store", "cassandra")
    assert ("cannot load third-party plugins" in caught.value.hint) == bool(bundle)
