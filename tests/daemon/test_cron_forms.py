"""Cron spellings of other schedulers, and clock changes of half an hour."""

from datetime import datetime
from itertools import islice, takewhile
from zoneinfo import ZoneInfo

import pytest

from ffd.api.operations.timetables import check, times_after
from ffd.protocol.schedule_shapes import Timetable

NOW_MS = 1_767_225_600_000


@pytest.mark.parametrize(
    ("cron", "same"),
    [
        ("@annually", "@yearly"),
        ("@midnight", "@daily"),
        ("0 9 * * SAT-SUN", "0 9 * * 0,6"),
        ("0 9 * * tue,fri-sun", "0 9 * * 0,2,5,6"),
        ("0 9 * * SUN-SUN", "0 9 * * 0"),
        ("0 9 ? * MON", "0 9 * * 1"),
        ("0 9 15 * ?", "0 9 15 * *"),
    ],
)
def test_other_spellings_mean_the_same(cron, same):
    check(Timetable(cron=cron), NOW_MS)
    first, second = (list(islice(times_after(Timetable(cron=text), NOW_MS), 12)) for text in (cron, same))
    assert first == second


@pytest.mark.parametrize(
    ("zone", "day"),
    [
        ("Australia/Lord_Howe", "2026-04-04"),
        ("Australia/Lord_Howe", "2026-10-03"),
        ("Europe/Berlin", "2026-03-28"),
        ("Europe/Berlin", "2026-10-24"),
    ],
)
@pytest.mark.parametrize(("cron", "minutes", "hours"), [("0 */6 * * *", 60, 6), ("*/15 */2 * * *", 15, 2)])
def test_periodic_schedule_runs_whenever_the_clock_matches(zone, day, cron, minutes, hours):
    start_s = int(datetime.fromisoformat(day).replace(tzinfo=ZoneInfo(zone)).timestamp())
    seconds = range(start_s + 900, start_s + 2 * 86_400, 900)
    clock = {at_s: datetime.fromtimestamp(at_s, ZoneInfo(zone)) for at_s in seconds}
    expected = [at_s * 1000 for at_s, time in clock.items() if not time.minute % minutes and not time.hour % hours]
    times = times_after(Timetable(cron=cron, timezone=zone), start_s * 1000)
    assert list(takewhile(lambda at_ms: at_ms <= expected[-1], times)) == expected
