"""Keep garbage collections short while thousands of long polls are open.

Python collects its youngest objects when allocations exceed deallocations by a threshold. A poll that replaces an
expired one allocates about 100 objects and frees as many old ones, so it does not count. With 4,096 polls, one
collection would then scan up to 400,000 objects instead of 10,000.
"""

import gc

POLLS_PER_COLLECTION = 100


class PollCollector:
    """A counter of expired polls, which runs the collections that their replacements fail to trigger."""

    def __init__(self) -> None:
        self._expired_count = 0

    def note_expired(self) -> None:
        self._expired_count += 1
        if self._expired_count % POLLS_PER_COLLECTION == 0 and gc.isenabled():
            # Like Python, choose the oldest generation that is due. The incremental collector has a threshold of 0.
            counts, thresholds = gc.get_count(), gc.get_threshold()
            gc.collect(
                next((generation for generation in (2, 1) if counts[generation] > thresholds[generation] > 0), 0)
            )
