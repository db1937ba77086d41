"""Metric series: every point that a task reports with `ffd.progress`.

    task (SDK) ── numbered batches ──► files (one per attempt, beside its log) ──► cold (with a cold store)
                                         └──► curves (deduplicate, join, downsample) ──► reader ──► API

Points never pass through the controller or the store, so they cause no commit. The measured use of an
attempt has a second file of the same kind (`use`). `speed` compares a restart's step times with the stored ones.
"""
