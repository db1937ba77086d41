"""Delete the directories of deleted runs from the volume claims for checkpoints and $FFD_RUN_DIR.

With `kubernetes.clean_claims`, a helper pod does this for each claim. A claim may also hold other data, even in a
directory whose name is a run's ID. The pod therefore deletes only the names that ffd creates:

    17/run                        deleted from the run claim
    17/train.0.checkpoint         deleted from the checkpoint claim, as are the suffixes `.2`, `-kept` and `.2-kept`
    17/notes.txt                  stays, and so does `17`

The pod mounts the whole claim, so it runs the operator's image and never a task's.
"""

from collections.abc import Sequence

import anyio

from ffd.errors import Refusal
from ffd.plugins.runtime.kubernetes import helper_pods
from ffd.plugins.runtime.kubernetes.client.api import Api, Refused
from ffd.plugins.runtime.kubernetes.client.objects import Pod
from ffd.plugins.runtime.kubernetes.helper_pods import Helper, helper_pod, problem_of
from ffd.plugins.runtime.kubernetes.pod_client import Pods, path_of
from ffd.plugins.runtime.kubernetes.pod_status import classify_pod
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.portable.shell_files import load_shell

CLEANER = "ffd/claim-cleaner"
MOUNT = "/ffd/claim"
RUN_NAMES = "run"
CHECKPOINT_NAMES = "*.[0-9]*.checkpoint *.[0-9]*.checkpoint.[0-9]* *.[0-9]*.checkpoint-kept"
SCRIPT = load_shell(__file__, "claim_cleaner.sh").strip()


async def delete_run_files(
    api: Api, pods: Pods, settings: KubernetesSettings, project: str, workflows: Sequence[int]
) -> set[int]:
    """Delete the runs' directories from both claims, and return the runs that have no files left there.

    Raise `Refusal` if a pod cannot run.
    """
    patterns: dict[str, list[str]] = {}
    for claim, names in ((settings.checkpoint_claim, CHECKPOINT_NAMES), (settings.run_claim, RUN_NAMES)):
        if claim:
            patterns.setdefault(claim, []).append(names)
    done = set(workflows)
    for claim, all_names in patterns.items():
        helper = Helper(
            kind="cleaner",
            label=CLEANER,
            project=project,
            workflow=workflows[0],
            image=settings.image,
            script=SCRIPT,
            claim=claim,
            mount={"name": "claim", "mountPath": MOUNT, "readOnly": False},
            arguments=[MOUNT, " ".join(all_names), *map(str, workflows)],
        )
        reported = (await _output_of(api, pods, settings, helper)).split()
        done = {workflow for workflow in done if str(workflow) in reported}
    return done


async def _output_of(api: Api, pods: Pods, settings: KubernetesSettings, helper: Helper) -> str:
    """Run a pod to its end, and return its termination message."""
    try:
        async with helper_pod(api, pods, settings, helper) as pod:
            with anyio.move_on_after(helper_pods.LIFE_S):
                while classify_pod(pod, False).stage == "running":
                    await anyio.sleep(helper_pods.POLL_S)
                    pod = await api.call("GET", path_of(pod), Pod)
    except Refused as error:
        reason = error.message
    else:
        outcome = classify_pod(pod, False)
        if outcome.stage == "ended" and outcome.has_run and outcome.exit_code == 0:
            return outcome.output
        reason = problem_of(pod)
    raise Refusal(f"the pod for the claim {helper.claim} did not finish: {reason}", code="conflict")
