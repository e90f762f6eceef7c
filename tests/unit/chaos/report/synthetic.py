"""A made-up run that looks like a real one: five nodes, cut 2|3 from 4 to 12 of 20 seconds."""

import random
from collections.abc import Sequence

from chaos.checkers.findings import (
    Anomalies,
    Availability,
    CapMapPoint,
    Findings,
    Measurement,
    ReportTable,
    RequestDiagram,
    RunJudgement,
    StalenessCurve,
    StalenessPoint,
    make_observation,
)
from chaos.checkers.outcomes import LabVerdict, RuleOutcome
from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import (
    Action,
    ClusterSample,
    Operation,
    RecordedFault,
    Recording,
    RequestOutcome,
    RunMetadata,
    SelfTestResult,
    TimeBounds,
    Trial,
    TrialEvent,
    TrialMetadata,
)
from chaos.checkers.recordings.values import TaggedValue

NODES = ("n1", "n2", "n3", "n4", "n5")
SIDES = {"A": ("n1", "n2"), "B": ("n3", "n4", "n5")}
MODES = (
    ConsistencyMode(r=2, w=2, sloppy=False),
    ConsistencyMode(r=2, w=2, sloppy=True),
    ConsistencyMode(r=1, w=1, sloppy=False),
    ConsistencyMode(r=1, w=1, sloppy=True),
    ConsistencyMode(r=1, w=3, sloppy=False),
)
CUT_S, HEALED_S, SETTLED_S, END_S = 4.0, 12.0, 5.1, 20.0

_ANSWERED = {
    ("strict 3/2/2", "A"): 40.0,
    ("strict 3/2/2", "B"): 60.0,
    ("strict 3/1/1", "A"): 80.0,
    ("strict 3/1/3", "A"): 40.0,
    ("strict 3/1/3", "B"): 60.0,
}


def recording_of(
    trials: Sequence[str] = ("refuse",), *, rate: float = 300, seed: int = 7
) -> tuple[Recording, dict[str, Anomalies]]:
    """A run with such trials, and what checkers would note of its operations."""
    rng = random.Random(seed)
    made = tuple(trial_of(name, rng, rate) for name in trials)
    run = RunMetadata(
        experiment="half-split",
        seed=seed,
        command=f"python -m chaos run half-split --seed {seed}",
        started_at="2026-11-20T17:00:00+00:00",
        versions={"dynamo": "0.1.0", "toxiproxy": "2.12.0", "python": "3.11.7"},
        trials=tuple(trials),
    )
    notes = {trial.name: _notes(trial, rng) for trial in made}
    return Recording(run=run, trials=made), notes


def trial_of(name: str, rng: random.Random, rate: float) -> Trial:
    head = TrialMetadata(
        name=name,
        title=f"links cut by {name}",
        duration_s=END_S,
        nodes=NODES,
        modes=MODES,
        cut=name,
        sides=SIDES,
        marks=(
            TrialEvent(name="broken", at_s=CUT_S),
            TrialEvent(name="settled", at_s=SETTLED_S),
            TrialEvent(name="healed", at_s=HEALED_S),
            TrialEvent(name="converged", at_s=HEALED_S + 2.2),
        ),
        faults=(
            RecordedFault(
                kind="cut",
                description=f"n1 n2 | n3 n4 n5, {name}",
                targets=tuple(f"{a}->{b}" for a in NODES for b in NODES if _apart(a, b)),
                began=TimeBounds(from_s=CUT_S, until_s=CUT_S + 0.02),
                ended=TimeBounds(from_s=HEALED_S - 0.01, until_s=HEALED_S),
            ),
        ),
        probes=(
            SelfTestResult(
                name="leak", passed=True, description="all links cut: no node heard another"
            ),
        ),
        converged_after_s=2.2,
        hints={"stored": 412, "delivered": 409, "superseded": 3, "expired": 0, "held": 0},
        settings={"heartbeat_interval_s": 0.25},
        figures={"mesh_cut_ms": 14.2},
    )
    return Trial(head=head, operations=_operations(rng, rate), samples=_samples(rng))


def _apart(one: str, other: str) -> bool:
    return (one in SIDES["A"]) != (other in SIDES["A"])


def _operations(rng: random.Random, rate: float) -> tuple[Operation, ...]:
    made: list[Operation] = []
    for index in range(int(rate * END_S)):
        at_s = index / rate
        mode = MODES[index % len(MODES)].name
        side = "A" if rng.random() < 0.5 else "B"
        made.append(_operation(rng, index, at_s, mode, side))
    return tuple(made)


def _operation(rng: random.Random, index: int, at_s: float, mode: str, side: str) -> Operation:
    action = Action.GET if rng.random() < 0.5 else Action.PUT
    client, key = f"c{side.lower()}{rng.randrange(3)}", f"k{rng.randrange(200)}"
    outcome, latency_s = _came_of_it(rng, at_s, mode, side)
    siblings = 1 + (rng.random() < 0.06) if CUT_S < at_s < HEALED_S + 2 else 1
    shown = tuple(str(TaggedValue(key, client, index + n)) for n in range(siblings))
    return Operation(
        index=index,
        workload="registers",
        mode=mode,
        client=client,
        side=side,
        node=rng.choice(SIDES[side]),
        action=action,
        bucket=mode.replace(" ", "-"),
        key=key,
        intended_s=at_s,
        invoked_s=at_s + 0.0005 * rng.random(),
        returned_s=at_s + latency_s,
        outcome=outcome,
        status=200 if outcome is RequestOutcome.OK else 503,
        error=None if outcome is RequestOutcome.OK else "2 replicas needed, 1 reached",
        written=str(TaggedValue(key, client, index)) if action is Action.PUT else None,
        based_on=index - 4 if action is Action.PUT and index % 3 and index > 4 else None,
        shown=shown if action is Action.GET and outcome is RequestOutcome.OK else None,
    )


def _came_of_it(
    rng: random.Random, at_s: float, mode: str, side: str
) -> tuple[RequestOutcome, float]:
    usual_s = rng.lognormvariate(-5.6, 0.5)
    if not CUT_S < at_s < HEALED_S or 100 * rng.random() < _ANSWERED.get((mode, side), 100.0):
        slow = CUT_S < at_s < SETTLED_S and rng.random() < 0.4
        return RequestOutcome.OK, usual_s + (0.5 if slow else 0)
    if at_s < SETTLED_S:
        return RequestOutcome.INFO, 1 + usual_s
    return RequestOutcome.FAIL, usual_s


def _samples(rng: random.Random) -> tuple[ClusterSample, ...]:
    sent = {f"{a}>{b}": 0 for a in NODES for b in NODES if a != b}
    made = []
    for step in range(int(END_S / 0.25) + 1):
        at_s = 0.25 * step
        for link in sent:
            cut = _apart(*link.split(">")) and CUT_S < at_s < HEALED_S
            sent[link] += 0 if cut else int(30_000 * rng.uniform(0.7, 1.3))
        lasting = min(max(at_s - CUT_S, 0) / 8, 1) if at_s < HEALED_S else 0.0
        tail = max(0.0, 1 - (at_s - HEALED_S) / 2.2) if at_s >= HEALED_S else 0.0
        made.append(
            ClusterSample(
                at_s=at_s,
                nodes={node: {"hints_held": round(80 * (lasting + tail))} for node in NODES},
                states=dict.fromkeys(NODES, "serving"),
                watched=200,
                divergent=round(150 * (lasting**0.5 + tail**2)),
                link_bytes=dict(sent),
            )
        )
    return tuple(made)


def _notes(trial: Trial, rng: random.Random) -> Anomalies:
    during = [one for one in trial.operations if CUT_S < one.invoked_s < HEALED_S + 1]
    read = [one for one in during if one.shown is not None and "1/1" in one.mode]
    written = [one for one in during if one.is_write and one.outcome is RequestOutcome.OK]
    return Anomalies(
        stale=frozenset(one.index for one in read if rng.random() < 0.3),
        lost=frozenset(one.index for one in written if rng.random() < 0.01),
    )


def judgement_of(recording: Recording, verdict: LabVerdict = LabVerdict.PASS) -> RunJudgement:
    """What would be concluded from it, every kind of finding included."""
    run = recording.run
    return RunJudgement(
        experiment=run.experiment,
        title="Half split: AP or CP is a choice of each request",
        hypothesis="Strict quorums refuse on the side that lacks replicas; sloppy ones never do.",
        faults="2 of 5 nodes are cut from the other 3 for 8 s",
        must_hold="No acknowledged write is lost, and replicas become alike after the healing.",
        predicted="strict 3/2/2 answers 40 % on side A and 60 % on side B, sloppy 3/2/2 all",
        verdict=verdict,
        findings=_findings(run.trials, verdict),
        seed=run.seed,
        command=run.command,
        started_at=run.started_at,
        versions=run.versions,
        trials=run.trials,
    )


def _findings(trials: Sequence[str], verdict: LabVerdict) -> Findings:
    rng = random.Random(3)
    return Findings(
        observations=(
            make_observation(
                "strict 3/2/2 answered 40.6 % on side A and 60.8 % on side B, sloppy 3/2/2 all;"
                " 0 of 2,911 acknowledged writes were lost, and replicas were alike after 2.2 s."
            ),
        ),
        rules=tuple(rule for trial in trials for rule in _rules(trial, verdict)),
        measurements=(
            Measurement(name="replicas_alike_after_s", measured=2.2, predicted=None),
            Measurement(
                name="p99_before_the_nodes_knew_ms",
                measured=1012.0,
                predicted=1000.0,
                tolerance=50.0,
            ),
            Measurement(
                name="reconnects_a_second",
                measured=31.0,
                predicted=20.0,
                tolerance=5.0,
                trial=trials[-1],
            ),
            Measurement(name="stored_hints", measured=412, trial=trials[0]),
        ),
        availability=tuple(
            Availability(
                trial=trial,
                mode=mode.name,
                side=side,
                action=action,
                measured=min(100, max(0, predicted + rng.uniform(-2.5, 2.0))),
                measured_before=predicted / 2,
                predicted=predicted - (9 if (mode.name, side) == ("strict 3/1/1", "A") else 0),
                requests=390,
            )
            for trial in trials
            for mode in MODES
            for side in SIDES
            for action in ("read", "write")
            for predicted in [_ANSWERED.get((mode.name, side), 100.0)]
        ),
        staleness=(
            _curve("strict 3/1/1", 0.72, rng),
            _curve("strict 3/1/2", 0.86, rng),
            _curve("strict 3/2/2", 1.0, rng),
        ),
        lanes=(_lanes(trials[0]),),
        cap_whole_fault=cap_dots(rng),
        tables=(
            ReportTable(
                title="Where the time went",
                description="Cutting and mending are quick beside what follows.",
                records=({"what": "cut", "took_ms": 14.2}, {"what": "mend", "took_ms": 9.1}),
            ),
        ),
    )


def _rules(trial: str, verdict: LabVerdict) -> list[RuleOutcome]:
    return [
        RuleOutcome(
            rule="no acknowledged write is lost",
            verdict=LabVerdict.FAIL if verdict is LabVerdict.FAIL else LabVerdict.PASS,
            remark="All 2,911 acknowledged writes are there, or were replaced knowingly."
            if verdict is not LabVerdict.FAIL
            else "3 of 2,911 acknowledged writes are nowhere: #1507 by ca2 on k17, and 2 more.",
            trial=trial,
            evidence=(1507,) if verdict is LabVerdict.FAIL else (),
        ),
        RuleOutcome(
            rule="replicas converge after the load stops",
            verdict=LabVerdict.PASS,
            remark="All 1,000 objects were alike 2.2 s after the healing; 60 s were allowed.",
            trial=trial,
        ),
        RuleOutcome(
            rule="every fault did something",
            verdict=LabVerdict.INVALID if verdict is LabVerdict.INVALID else LabVerdict.PASS,
            remark="The cut changed nothing that could be seen."
            if verdict is LabVerdict.INVALID
            else "The cut took 3 of 5 nodes out of sight on side A.",
            trial=trial,
        ),
    ]


def _curve(mode: str, start: float, rng: random.Random) -> StalenessCurve:
    points = []
    for after_ms in (0, 1, 2, 5, 10, 20, 50, 100):
        predicted = 100 - 100 * (1 - start) * 2.718 ** (-after_ms / 12)
        points.append(
            StalenessPoint(
                after_ms=after_ms,
                measured=min(100.0, predicted + rng.uniform(-1.5, 1.5)),
                predicted=predicted,
                reads=800,
            )
        )
    return StalenessCurve(mode=mode, points=tuple(points))


def _lanes(trial: str) -> RequestDiagram:
    chosen = tuple(range(1500, 1524))
    return RequestDiagram(
        trial=trial,
        title="A read shows what an earlier read knew to be replaced",
        description="Read from left to right: #1507 shows a new value, and #1512, begun after that"
        " was over, shows the old one. No order of single steps explains both.",
        operations=chosen,
        highlight=(1507, 1512),
    )


def cap_dots(rng: random.Random) -> tuple[CapMapPoint, ...]:
    names = [mode.name for mode in MODES]
    names += [ConsistencyMode(r=1, w=1, sloppy=True, conflicts=Conflicts.LWW).name]
    names += [ConsistencyMode(r=2, w=2, sloppy=False, conflicts=Conflicts.LWW).name]
    dots = []
    for name in names:
        dots.append(
            CapMapPoint(mode=name, fault="none", unavailable=0, stale=0.0, lost=0.0, requests=2000)
        )
        for fault, weight in (("2|3", 1.0), ("1|4", 0.5), ("kill", 0.3)):
            strict = "strict" in name
            heavy = 50 if "2/2" in name else 10 if "1/1" in name else 70
            dots.append(
                CapMapPoint(
                    mode=name,
                    fault=fault,
                    unavailable=weight * heavy * strict + rng.random() * strict,
                    stale=0.0 if "2/2" in name and strict else weight * 6 * rng.random(),
                    lost=weight * 18.9 * ("lww" in name),
                    requests=2000,
                )
            )
    return tuple(dots)
