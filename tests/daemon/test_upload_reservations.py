"""However uploads interleave, each one that is admitted fits, and only one that cannot fit is refused."""

from random import Random
from types import SimpleNamespace

import pytest
from support import effort

from ffd.daemon.upload_reservations import LIFE_MS, UploadReservations

pytestmark = [pytest.mark.anyio, pytest.mark.safety]

DISK, QUOTA = 100, 70


def reservations_of(used, is_current=lambda attempt: True):
    async def free_bytes():
        return DISK - sum(used.values())

    async def free_quota(project, wanted):
        return QUOTA - used[project]

    blobs = SimpleNamespace(space=SimpleNamespace(free_bytes=free_bytes), free_quota=free_quota)
    return UploadReservations(blobs, is_current)


@effort.each_seed(range(20), fresh=200)
async def test_admitted_uploads_fit(seed):
    rng, used, left = Random(seed), {"a": 0, "b": 0}, {}
    reservations = reservations_of(used)
    for _ in range(500):
        project = rng.choice("ab")
        replica = (project, rng.randrange(3))
        if replica not in left:
            size = rng.randint(1, 60)
            verdict, _ = await reservations.reserve(replica, project, size, 0)
            assert (verdict == "refused") == (size > min(DISK - sum(used.values()), QUOTA - used[project]))
            assert verdict != "busy" or left
            if verdict == "granted":
                left[replica] = size
        elif left[replica]:
            size = rng.randint(1, left[replica])
            left[replica] -= size
            used[project] += size
            assert sum(used.values()) <= DISK and used[project] <= QUOTA
        else:
            del left[replica]
            reservations.release(replica)
            used[project] //= rng.choice((1, 1, 4))


@pytest.mark.parametrize(
    ("has_ended", "now_ms", "verdict"), [(0, 1, "busy"), (1, 1, "granted"), (0, LIFE_MS, "granted")]
)
async def test_a_reservation_ends_with_its_attempt_or_its_time(has_ended, now_ms, verdict):
    reservations = reservations_of({"a": 0}, lambda attempt: not has_ended)
    await reservations.reserve(("first", 0), "a", 60, 0)
    assert (await reservations.reserve(("second", 0), "a", 60, now_ms)).verdict == verdict
