"""Start gangs, and check their host names as the cluster's DNS server would resolve them."""

import asyncio
import contextlib

from ffd.core.effects import Launch
from ffd.errors import Unavailable
from ffd.testing.conformance.runtime import Watched
from ffd.testing.polling import next_poll
from support.kubernetes.fake_api import Json
from support.kubernetes.gang_role_checks import launch


async def start_gangs(watched: Watched, *gangs: Launch) -> None:
    """Launch gangs at once, retrying as the daemon does, and wait until all replicas have started."""

    async def launch_until_done(gang: Launch) -> None:
        while True:
            with contextlib.suppress(Unavailable):
                return await launch(watched, gang)
            await next_poll()

    await asyncio.gather(*map(launch_until_done, gangs))
    for gang in gangs:
        await watched.started(gang.attempt, len(gang.places))


def resolved_hosts(objects: list[Json]) -> set[str]:
    """Return the names that resolve among a namespace's objects, and assert that they are those in $FFD_HOSTS."""
    pods = [item for item in objects if item.get("kind") == "Pod" and "subdomain" in item["spec"]]
    by_name = {(item.get("kind"), item["metadata"]["name"]): item for item in objects}
    uids = {pod["metadata"]["uid"] for pod in pods}
    resolved, listed = set(), set()
    for pod in pods:
        spec = pod["spec"]
        service = by_name["Service", spec["subdomain"]]
        assert service["spec"]["selector"].items() <= pod["metadata"]["labels"].items()
        assert all(owner["uid"] in uids for owner in service["metadata"].get("ownerReferences", ()))
        resolved.add(f"{spec['hostname']}.{spec['subdomain']}")

        (variable,) = [each for each in spec["containers"][0]["env"] if each["name"] == "FFD_HOSTS"]
        source = variable.get("valueFrom", {}).get("configMapKeyRef")
        hosts = by_name["ConfigMap", source["name"]]["data"][source["key"]] if source else variable["value"]
        listed.update(hosts.split(","))
    assert resolved == listed
    return resolved
