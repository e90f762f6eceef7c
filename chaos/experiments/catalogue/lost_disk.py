"""E11: a node loses its disk. Hash trees find the missing keys, and only those are copied."""

from collections.abc import Iterator, Sequence
from random import Random
from typing import Final

from chaos.checkers.findings import Finding, Measurement, Observation, Unknown
from chaos.checkers.outcomes import Rule
from chaos.checkers.recordings.modes import STRICT
from chaos.checkers.recordings.recording import RequestOutcome, Trial
from chaos.checkers.recordings.windows import Window
from chaos.checkers.rules.convergence import measure_convergence_s
from chaos.checkers.support import counters
from chaos.checkers.support.blind_spots import why_unknown
from chaos.checkers.support.objects import final_state_of, placements_by_key, states_by_key
from chaos.checkers.support.spans import certain_fault_span
from chaos.clusters.local.waiting import wait_until
from chaos.errors import ClusterError
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.trial.context import TrialContext
from chaos.experiments.trial.plan import NODES, TrialPlan, clients_for_sides
from chaos.faults.fault import Fault
from chaos.workloads.cold_data import ColdData

KEYS: Final = 1000
VALUE_BYTES: Final = 1000
FEW: Final = 12

WIPED = "wiped"
BEHIND = "behind"

IDLE_S: Final = 3.0
"""How long the cluster idles, to measure the traffic between nodes that have nothing to repair."""

SEEN_S: Final = 1.0
"""How long the node stays down, so that earlier traffic is sampled and not counted as repair."""

EQUAL_S_MAX: Final = 20.0

MOVED_MAX: Final = 3.0
"""The maximum copies per differing key, since more than one primary may send it."""

SHARE_MAX: Final = 0.1
"""The traffic allowed for comparing hash trees, as a fraction of the node's data."""

REPAIRED_ONLY_BY_ANTI_ENTROPY: Final = Rule("replicas were repaired only by anti-entropy", "sample")
REPAIR_COPIES_ARE_BOUNDED: Final = Rule(
    "the number of keys copied is proportional to the divergence",
    "differing key",
    needs_cases=True,
    statement=f"repair makes at most {MOVED_MAX:g} copies per differing key",
)
REPAIR_BYTES_ARE_BOUNDED: Final = Rule(
    "the number of bytes sent is proportional to the divergence",
    "differing key",
    statement=f"repair sends at most {MOVED_MAX:g}x the differing data plus"
    f" {SHARE_MAX:.0%} of the node's",
)


_SENT: Final = ("peer_bytes_out_total",)


@conclude_each_trial
def check_repair_traffic(trial: Trial) -> Iterator[Finding]:
    """Compare the keys and bytes that anti-entropy sent with what the node lacked."""
    kill = next(fault for fault in trial.head.faults if fault.kind == "kill")
    [node] = kill.targets
    back_s = certain_fault_span(kill, kill.began.until_s).until_s
    held = {place for place, where in placements_by_key(trial).items() if node in where.primaries}
    later = Window(kill.began.from_s, trial.head.duration_s).select(trial)
    missed = {
        op.bucket_and_key for op in later if op.is_write and op.outcome is not RequestOutcome.FAIL
    }
    is_wiped = any(fault.kind == "wipe" for fault in trial.head.faults)
    differing = len(held if is_wiped else held & missed)
    moved = counters.counter_increase(trial, counters.KEYS_REPAIRED, back_s)
    sent_bytes = _sent_bytes(trial, kill.began.from_s, back_s)
    most_kb = (MOVED_MAX * differing + SHARE_MAX * len(held)) * VALUE_BYTES / 1000
    helped = counters.counter_increase(trial, (*counters.READ_REPAIRS, *counters.HINTS_DELIVERED))
    if isinstance(moved, Unknown) or isinstance(sent_bytes, Unknown) or isinstance(helped, Unknown):
        reason = why_unknown(moved, sent_bytes, helped)
        yield REPAIR_COPIES_ARE_BOUNDED.judge(trial, unknown=reason)
        yield Observation("{repair_traffic}", {"repair_traffic": Unknown(reason)})
        return
    sent_kb = sent_bytes / 1000
    unknown = "other repair mechanisms contributed" if helped else ""
    yield REPAIRED_ONLY_BY_ANTI_ENTROPY.judge(
        trial, len(trial.samples), {"by_hints_or_reads": helped}, unknown=unknown
    )
    holds = moved <= MOVED_MAX * differing
    doubt = _doubt(trial, differing, moved)
    yield REPAIR_COPIES_ARE_BOUNDED.judge(
        trial, differing, {"copies": moved}, holds=holds, unknown=doubt
    )
    numbers = {"sent_kb": sent_kb, "limit_kb": most_kb}
    yield REPAIR_BYTES_ARE_BOUNDED.judge(trial, differing, numbers, holds=sent_kb <= most_kb)
    yield Measurement("keys_copied", moved, differing, differing * (MOVED_MAX - 1))
    yield Measurement("sent_above_the_idle_rate_kb", sent_kb, differing * VALUE_BYTES / 1000)
    yield Measurement("until_the_hash_trees_were_equal_s", trial.head.converged_after_s)
    time_s = measure_convergence_s(trial)
    took = "still differed" if time_s is None else "converged in {time_to_converge_s}"
    yield Observation(
        "{node} is a primary for {keys:key}, and {title}. {differing} keys differed, and"
        " {keys_copied} copies were made. Repair sent {sent_above_the_idle_rate_kb}.",
        {"node": node, "keys": len(held), "title": trial.head.title, "differing": differing},
    )
    yield Observation(f"The hash trees {took}.", {"time_to_converge_s": time_s})


def _sent_bytes(trial: Trial, broken_s: float, back_s: float) -> float | Unknown:
    """The bytes that the nodes exchanged since the restart, in excess of their idle traffic."""
    calm_s = trial.head.event_time_s("warm") or 0.0
    idle = counters.counter_increase(trial, _SENT, calm_s, broken_s)
    sent = counters.counter_increase(trial, _SENT, back_s)
    if isinstance(idle, Unknown) or isinstance(sent, Unknown):
        return Unknown(why_unknown(idle, sent))
    idle_hz = idle / (broken_s - calm_s)
    sampled_s = trial.samples[-1].at_s - back_s  # the last sample is after convergence
    return max(0.0, sent - idle_hz * sampled_s)


def _doubt(trial: Trial, differing: int, moved: float) -> str:
    """Why the count of copied keys cannot be trusted; "" if it can."""
    ends = [
        final_state_of(key, states, None, STRICT.n) for key, states in states_by_key(trial).items()
    ]
    if moved < differing and all(end.is_equal for end in ends):
        return f"replicas converged, but only {moved:.0f} of {differing} differing keys were copied"
    return ""


class LostDisk(Experiment):
    """A node loses its disk."""

    id = "E11"
    name = "lost-disk"
    footnote = "The keys that the killed node misses are selected from those that it stores."
    hypothesis = (
        "Replicas continuously compare hash trees. A node that lost its disk therefore recovers"
        " all of its data without any reads, and only keys that differ are transferred."
    )
    faults = (
        f"The cluster holds {KEYS} keys and has no load. In one trial, a node is killed and its"
        f" disk is wiped. In the other, it keeps its disk but misses {FEW} writes while it is"
        " down. Hinted handoff and read repair are disabled."
    )
    must_hold = (
        "Anti-entropy alone makes all replicas converge. At most three keys are copied per"
        " differing key, and little data is sent when few keys differ."
    )
    predicted = (
        "With an empty disk, the node is missing about 60% of all keys; otherwise it is missing"
        " only the writes made while it was down. Each key is copied one to three times, because"
        " several nodes may send it."
    )
    expect = (check_repair_traffic,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        asked = Random(seed).choice(NODES)
        return tuple(
            TrialPlan(
                name=name,
                title=title,
                modes=(STRICT,),
                clients=clients_for_sides({"others": [asked]}, each=4),
                expected_s=24,
                convergence_s_max=60.0,
                node={"hinted_handoff": False, "hint_age_s_max": 1.0, "read_repair": False},
                parameters={"asked": asked},
            )
            for name, title in ((WIPED, "its disk was wiped"), (BEHIND, f"it missed {FEW} writes"))
        )

    async def run_trial(self, stage: TrialContext) -> None:
        asked = str(stage.plan.parameters["asked"])
        archive = ColdData(STRICT, keys=KEYS)
        await stage.prepare(archive)
        nodes = stage.plan.nodes
        # Take a replica of the last partition, which a repair loop that ends too early would miss.
        last = (await stage.observer.read_replica_nodes(asked))[-1]
        node = stage.rng.choice([candidate for candidate in last if candidate != asked])
        if not await wait_until(
            lambda: stage.observer.are_replicas_equal(nodes), within_s=EQUAL_S_MAX
        ):
            raise ClusterError(
                f"replicas did not converge within {EQUAL_S_MAX:g} s of the initial writes"
            )
        stage.record_event("warm")
        await stage.run_for(IDLE_S, "measuring idle traffic")
        async with stage.inject(Fault.of("wipe" if stage.plan.name == WIPED else "kill", node)):
            if stage.plan.name != WIPED:
                primaries = {where.key: where.primaries for where in stage.placements.values()}
                its = [key for key in archive.keys if node in primaries[key]]
                first, *between, final = sorted(its, key=archive.hash_of)
                missed = [first, final, *stage.rng.sample(between, FEW - 2)]
                await archive.replace(next(iter(stage.clients.values())), missed, stage.rng)
            await stage.run_for(SEEN_S, f"{node} is down")
