"""Reads the steps that `dynamo prepare` prints, and follows them as an operator would."""

import re
import time

START_S_MAX = 120


def printed_steps(output):
    return [
        line.strip() for line in output.partition("Next steps (run as root):\n")[2].splitlines()
    ]


def without_comment(step):
    return step.partition("  # ")[0]


def follow_steps(output, run):
    """Pass each step to `run`, which returns its output, and raises if it fails."""
    steps = printed_steps(output)
    assert steps, output
    previous_output = ""
    for step in steps:
        command = without_comment(step)
        if "--commit PLAN" in command:
            command = command.replace("PLAN", re.search(r"(?m)^plan (\w+)", previous_output)[1])
        previous_output = run(command)
        if awaited := re.search(r"# repeat until it lists (\S+) as not joined", step):
            deadline_s = time.monotonic() + START_S_MAX
            while not re.search(rf"not joined\W+{awaited[1]}:", previous_output):
                assert time.monotonic() < deadline_s, previous_output
                time.sleep(1)
                previous_output = run(command)
