"""Extract the scenarios of Kueue's performance tests, and the mean run time that Kueue measured for each."""

import json
import re
from pathlib import Path
from typing import Any

import yaml

from bench.convert.files import reading

CONFIGS = "test/performance/scheduler/configs"
# The mean is only in a comment beside `maxWallMs` in rangespec.yaml, which each scenario words differently.
MEAN_PATTERNS = {
    "baseline": r"Average value ([\d.]+).*\s+maxWallMs:",
    "large-scale": r"mean=([\d.]+)ms.*\s+maxWallMs:",
    "tas": r"maxWallMs:.*?# *([\d.]+) /",
}


def convert(clone: Path) -> dict[str, str]:
    scenarios = []
    for name, pattern in MEAN_PATTERNS.items():
        with reading(clone / CONFIGS / name / "generator.yaml") as text:
            scenario = _scenario(name, yaml.safe_load(text))
        with reading(clone / CONFIGS / name / "rangespec.yaml") as text:
            mean = re.search(pattern, text)
            if mean is None:
                raise ValueError("no comment beside maxWallMs gives the mean run time")
            scenario["published"] = {"wall_ms_mean": round(float(mean[1]))}
        scenarios.append(scenario)
    return {"gang/kueue_perf.json": json.dumps({"scenarios": scenarios}, indent=1)}


def _scenario(name: str, config: Any) -> dict[str, Any]:
    cohort = _only(config, "cohorts")
    queue = _only(cohort, "queuesSets")
    classes = [_workload_class(workload_set) for workload_set in queue["workloadsSets"]]
    cohort_count = int(cohort["count"])
    queue_count = int(queue["count"])
    scenario = {
        "name": name,
        "cohorts": cohort_count,
        "queues_per_cohort": queue_count,
        "nominal_quota": int(queue["nominalQuota"]),
        "borrowing_limit": int(queue["borrowingLimit"]),
        "per_queue": classes,
        "workloads": cohort_count * queue_count * sum(entry["count"] for entry in classes),
    }
    if "topology" in config:
        levels = {level["name"]: level for level in config["topology"]["levels"]}
        scenario["topology"] = {
            "blocks": int(levels["block"]["count"]),
            "racks_per_block": int(levels["rack"]["count"]),
            "nodes_per_rack": int(levels["node"]["count"]),
            "cpu_per_node": int(levels["node"]["capacity"]["cpu"]),
        }
    return scenario


def _workload_class(workload_set: Any) -> dict[str, Any]:
    workload = _only(workload_set, "workloads")
    entry = {
        "class": str(workload["className"]),
        "count": int(workload_set["count"]),
        "creation_interval_ms": int(workload_set["creationIntervalMs"]),
        "runtime_ms": int(workload["runtimeMs"]),
        "priority": int(workload["priority"]),
    }
    if "podCount" in workload:
        entry["pods"] = int(workload["podCount"])
        entry["request_per_pod"] = _cores(str(workload["request"]))
        entry["topology"] = str(workload["tasConstraint"])
    else:
        entry["request"] = int(workload["request"])
    return entry


def _only(parent: Any, key: str) -> Any:
    """Return the single entry of the list `parent[key]`. The benchmark cannot replay a mix of several."""
    if len(parent[key]) != 1:
        raise ValueError(f"{key} must have exactly one entry")
    return parent[key][0]


def _cores(quantity: str) -> float:
    if quantity.endswith("m"):
        return int(quantity[:-1]) / 1_000
    return float(quantity)
