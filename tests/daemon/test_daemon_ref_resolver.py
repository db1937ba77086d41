"""Test how references to live and ended workflows are resolved, and the errors for unknown or ambiguous ones."""

import pytest
from support.daemon.world import World, ended, lasting, run, submit

from ffd.daemon.app import Daemon
from ffd.errors import Refusal
from ffd.plugins.ports import ListQuery
from ffd.testing.builders import task


async def resolve_error(daemon: Daemon, text: str, *projects: str, to_change: bool = False) -> Refusal:
    with pytest.raises(Refusal) as caught:
        await daemon.engine.resolve(text, *projects, to_change=to_change)
    return caught.value


@run
async def test_every_reference_form_resolves() -> None:
    async with World().daemon() as daemon:
        numbers = []
        for _ in range(3):
            numbers.append((await submit(daemon, name="etl")).workflow)
            await ended(daemon, numbers[-1])
        live = (await submit(daemon, lasting("a", "1h"), name="llm-pretrain")).workflow
        resolve = daemon.engine.resolve
        assert await resolve("etl.2") == numbers[1]
        assert await resolve("llm-pretrain.1") == live
        assert await resolve(str(numbers[0])) == numbers[0]
        assert await resolve("etl") == await resolve("etl@latest") == numbers[2]
        assert await resolve("@latest") == live
        assert await resolve("llm-p") == await resolve("llm-pretrain.") == live


@run
async def test_handles_resolve_among_many_ended_workflows() -> None:
    async with World().daemon() as daemon:
        ids_by_handle = {}
        for number in range(40):
            name = "even" if number % 2 == 0 else "odd"
            accepted = await submit(daemon, name=name)
            ids_by_handle[accepted.handle] = accepted.workflow
            await ended(daemon, accepted.workflow)
        for handle, workflow in ids_by_handle.items():
            assert await daemon.engine.resolve(handle) == workflow
        assert (await resolve_error(daemon, "odd.21")).code == "not_found"
        assert (await resolve_error(daemon, "odd.0")).code == "not_found"


@run
async def test_the_same_handle_in_two_projects_is_ambiguous_until_one_is_named() -> None:
    async with World().daemon() as daemon:
        first = await submit(daemon, name="etl", project="team/one")
        second = await submit(daemon, lasting("a", "1h"), name="etl", project="team/two")
        await ended(daemon, first.workflow)
        error = await resolve_error(daemon, "etl.1")
        assert error.code == "conflict"
        assert error.message == "'etl.1' is ambiguous: it could refer to 1 (etl.1 in team/one) or 2 (etl.1 in team/two)"
        assert (await resolve_error(daemon, "etl.1", "team/one", "team/two")).code == "conflict"
        assert await daemon.engine.resolve("etl.1", "team/one", "team/three") == first.workflow
        assert await daemon.engine.resolve("@latest", "team/one", "team/two") == second.workflow
        assert await daemon.engine.resolve("etl.1", "team/one") == first.workflow
        assert await daemon.engine.resolve("etl.1", "team/two") == second.workflow
        assert (await resolve_error(daemon, "etl.1", "team")).code == "not_found"
        assert (await resolve_error(daemon, "etl.1", "team/")).code == "conflict", "team/ includes its subprojects"
        assert await daemon.engine.resolve("etl", "team/") == second.workflow
        assert await daemon.engine.resolve("et", "team/one/") == first.workflow
        assert (await resolve_error(daemon, str(first.workflow), "team/two")).code == "not_found"


@run
async def test_mutating_commands_never_guess_the_project() -> None:
    async with World().daemon() as daemon:
        first = await submit(daemon, name="etl", project="team/one")
        await submit(daemon, name="etl", project="team/one")
        await submit(daemon, name="etl", project="team/two")
        last = await submit(daemon, name="report", project="team/two")
        resolve = daemon.engine.resolve
        for text in ("etl", "etl@latest"):
            error = await resolve_error(daemon, text, to_change=True)
            assert error.code == "conflict"
            assert "could refer to 3 (etl.1 in team/two) or 2 (etl.2 in team/one)" in error.message
            assert await resolve(text, "team/two", to_change=True) == 3
        assert "3 (etl.1 in team/two)" in (await resolve_error(daemon, "et", to_change=True)).message
        assert "4 (report.1 in team/two) or 2" in (await resolve_error(daemon, "@latest", to_change=True)).message
        assert await resolve("@latest") == await resolve("report", to_change=True) == last.workflow, "unique match"
        assert await resolve("etl.2", to_change=True) == 2, "the other project has no etl.2"
        assert await resolve("1", to_change=True) == first.workflow
        pages = await daemon.engine.workflows(ListQuery())
        assert await daemon.engine.shared_handles(pages) == {1, 3}, "both are etl.1"
        assert not await daemon.engine.shared_handles(pages, "team/one")


@run
async def test_a_prefix_must_fit_one_name() -> None:
    async with World().daemon() as daemon:
        for name in ("train", "trace", "train"):
            await submit(daemon, name=name)
        assert await daemon.engine.resolve("trai") == 3
        error = await resolve_error(daemon, "tr")
        assert error.code == "conflict" and "train.2 or trace.1" in error.message
        assert await daemon.engine.resolve("trac") == 2


@run
async def test_a_name_without_runs_is_not_suggested_for_itself() -> None:
    async with World().daemon() as daemon:
        await ended(daemon, (await submit(daemon, name="etl")).workflow)
        assert await daemon._deps.store.sweep(2**62, 1, 1, 9) == [1]
        for text in ("etl", "etl@latest"):
            assert "did you mean" not in (await resolve_error(daemon, text)).hint


@run
async def test_suggestions_come_only_from_the_requested_project() -> None:
    async with World().daemon() as daemon:
        await submit(daemon, name="llm-pretrain", project="mine")
        await submit(daemon, name="llm-secret", project="theirs")
        assert (await resolve_error(daemon, "llm-pretrian.1", "mine")).hint == "did you mean llm-pretrain?"
        assert "secret" not in (await resolve_error(daemon, "llm-secre.1", "mine")).hint
        for text in ("", "nothing", "nothing@latest", "nothing.1", "99", "9" * 30, ".", "a/b", "x" * 600):
            assert (await resolve_error(daemon, text, "mine")).code == "not_found"


@run
async def test_names_survive_a_restart() -> None:
    world = World()
    async with world.daemon() as daemon:
        first = await submit(daemon, lasting("a", "1h"), name="etl")
        second = await submit(daemon, name="etl")
        await ended(daemon, second.workflow)
    async with world.daemon(owner="two") as daemon:
        assert await daemon.engine.resolve("etl.1") == first.workflow
        assert await daemon.engine.resolve("etl.2") == second.workflow
        assert (await submit(daemon, name="etl")).handle == "etl.3"


@run
async def test_first_workflow_of_a_project_resolves_even_if_it_failed_immediately() -> None:
    async with World().daemon() as daemon:
        accepted = await submit(daemon, task("a", when="[1][3] == 1"), name="bad", project="new")
        assert await ended(daemon, accepted.workflow) == "failed"
        assert await daemon.engine.resolve("bad.1", "new") == accepted.workflow
