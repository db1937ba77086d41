"""Bugs to plant in capacity tracking and placement."""

from support.planted.planting import Bug

PLACEMENT = "tests/core/test_placement.py"
CAPACITY = "tests/core/test_capacity.py"

BUGS = [
    Bug(
        "a trial does not restore the capacity version",
        "test_trial_rolls_back_after_an_exception",
        "core/cluster/capacity.py",
        "        capacity.version, capacity.inventory_version = self._versions\n",
        "",
        f"{CAPACITY}::test_trial_rolls_back_after_an_exception",
    ),
    Bug(
        "a trial rollback is missing from the capacity change log",
        "a trial was not rolled back",
        "core/cluster/capacity.py",
        "        capacity._log_restored(list(self._saved))\n",
        "",
        f"{CAPACITY}::test_index_matches_a_rebuild_and_trials_roll_back",
    ),
    Bug(
        "the taint toleration check is inverted",
        "has the taint spot",
        "core/cluster/node_capacity.py",
        "        if taint not in request.tolerate:\n",
        "        if taint in request.tolerate:\n",
        f"{CAPACITY}::test_placement_error_explains_why_a_placement_does_not_fit",
    ),
    Bug(
        "a GPU is assigned to two replicas of a gang",
        "test_valid_placement_is_found_whenever_one_exists",
        "core/cluster/gpu_assignment.py",
        "                free = [index for index in free if index not in chosen]\n",
        "                pass\n",
        f"{PLACEMENT}::test_valid_placement_is_found_whenever_one_exists",
    ),
    Bug(
        "fit counts include unschedulable nodes",
        "test_incremental_fit_vectors_match_rebuilt_vectors_and_reference",
        "core/scheduler/fit/capacity_arrays.py",
        "        counts[self.closed[at]] = 0\n",
        "",
        f"{PLACEMENT}::test_incremental_fit_vectors_match_rebuilt_vectors_and_reference",
    ),
    Bug(
        "the total fit count is not updated",
        "test_incremental_fit_vectors_match_rebuilt_vectors_and_reference",
        "core/scheduler/fit/fit_index.py",
        "            self.total += delta\n",
        "",
        f"{PLACEMENT}::test_incremental_fit_vectors_match_rebuilt_vectors_and_reference",
    ),
    Bug(
        "a task is not placed in the domain of the task that it follows",
        "test_topology_with_restricts_gang_to_domain_of_other_task",
        "core/scheduler/fit/placement.py",
        "        is_eligible &= np.array([name in domains for name in level.names], bool)\n",
        "        pass\n",
        "tests/core/test_scheduler.py::test_topology_with_restricts_gang_to_domain_of_other_task",
    ),
    Bug(
        "compact placement treats partly used nodes as empty",
        "test_compact_gang_fills_empty_nodes_then_best_fitting_node",
        "core/scheduler/fit/packing.py",
        "    empty = np.flatnonzero((fit_counts > 0) & (fit_counts == vectors.capacity))\n",
        "    empty = np.flatnonzero(fit_counts > 0)\n",
        f"{PLACEMENT}::test_compact_gang_fills_empty_nodes_then_best_fitting_node",
    ),
    Bug(
        "the fragmentation score counts unusable GPU fractions as usable",
        "test_gain_equals_reduction_in_fragmentation",
        "core/scheduler/fit/fragmentation.py",
        "(free[:, :, None] * enough).sum(axis=1)",
        "(free[:, :, None] * (enough | True)).sum(axis=1)",
        f"{PLACEMENT}::test_gain_equals_reduction_in_fragmentation",
    ),
]
