"""Pods that were made when `kubernetes.namespace` was another one: what runs stays where it is, and is followed there.

    namespaces      a file beside the logs: the rules under which pods were made, one a line, as `ml-{tenant}`

A rule is forgotten by the first daemon that finds no pod of it. Without the right to look there, ffd does all else and
asks again. No label can stand for that file: in a namespace that the settings never named, anybody may make pods that
look like ours. Called by `runtime`.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from urllib.parse import urlencode

import msgspec

from ffd.errors import PluginError
from ffd.plugins.runtime.kubernetes.api import Api, Refused
from ffd.plugins.runtime.kubernetes.objects import Pod
from ffd.plugins.runtime.kubernetes.pod_client import API, Pods, collection
from ffd.plugins.runtime.kubernetes.reflector import PAGE_COUNT, Page, Reflector
from ffd.plugins.tenant_policy import TENANT

FILE = "namespaces"
RIGHTS_S = 60.0  # between two tries where ffd has no rights
Tell = Callable[[Pod, bool], None]

_log = logging.getLogger(__name__)


class EarlierPods(Reflector[Pod]):
    """Those of one rule."""

    async def run(self) -> None:
        """Until cancelled."""
        is_said = False
        while True:
            try:
                await super().run()
            except PluginError as error:
                if not is_said:
                    hint = f"if no task of ffd runs there any more, take it out of the file {FILE} beside the logs"
                    _log.warning("an earlier kubernetes.namespace: %s; %s", error.message, hint)
                is_said = True
            self.is_synced.set()
            await asyncio.sleep(RIGHTS_S)


async def earlier_pods(api: Api, pods: Pods, root: str, query: dict[str, str], tell: Tell) -> list[EarlierPods]:
    """What watches them; nothing where there are none, or where all namespaces are watched anyway. `root`: the folder
    of the logs; `query`: selects what is ours."""
    path = Path(root, FILE)
    known = await asyncio.to_thread(_read, path)
    used = [rule for rule in known if rule != pods.rule and await _has_pods(api, pods, rule, query)]
    if known != [*used, pods.rule]:
        await asyncio.to_thread(_write, path, [*used, pods.rule])
    if not pods.namespace:
        return []
    return [EarlierPods(api, _path(rule), Pod, partial(_tell, pods, rule, tell), query) for rule in used]


def _path(rule: str) -> str:
    return collection(API, "" if TENANT in rule else rule, "pods")


def _is_of(pods: Pods, rule: str, namespace: str) -> bool:
    """Is it one of the rule, and not watched already?"""
    before, _, after = rule.partition(TENANT)
    fits = namespace.startswith(before) and namespace.endswith(after) if TENANT in rule else namespace == rule
    return fits and namespace != pods.namespace


def _tell(pods: Pods, rule: str, tell: Tell, pod: Pod, is_there: bool) -> None:
    if _is_of(pods, rule, pod.metadata.namespace):
        tell(pod, is_there)


async def _has_pods(api: Api, pods: Pods, rule: str, query: dict[str, str]) -> bool:
    """Where that cannot be told, it is taken to have some: there are more than one page holds, or ffd has no rights."""
    selected = urlencode({**query, "limit": str(PAGE_COUNT)})
    try:
        page = await api.call("GET", f"{_path(rule)}?{selected}", Page)
    except Refused:
        return True
    found = [msgspec.json.decode(raw, type=Pod) for raw in page.items or ()]
    return bool(page.metadata.continue_) or any(_is_of(pods, rule, pod.metadata.namespace) for pod in found)


def _read(path: Path) -> list[str]:
    try:
        return path.read_text(encoding="utf-8").split()
    except FileNotFoundError:
        return []


def _write(path: Path, rules: list[str]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    draft = path.with_suffix(f".{os.getpid()}")
    draft.write_text("".join(f"{rule}\n" for rule in rules), encoding="utf-8")
    draft.replace(path)
