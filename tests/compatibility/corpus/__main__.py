"""Runs every program of the corpus, and prints the outcomes as JSON.

This folder runs with earlier releases, so it may use only the public interface.
"""

import json
import os
import signal
import sys
import time
from pathlib import Path

import dynamo
from tests.compatibility.corpus import codecs, keys, models, outages
from tests.compatibility.corpus.steps import ProgramRun

ROUNDS = 3
BUCKET_TYPES = {
    "siblings": {"allow_mult": True},
    "consistent": {"consistent": True},
    **{kind: {"datatype": kind} for kind in ("counter", "set", "map")},
}


def retry(action, *arguments):
    deadline_s = time.monotonic() + 60
    while True:
        try:
            return action(*arguments)
        except (dynamo.DynamoError, AssertionError):
            if time.monotonic() > deadline_s:
                raise
            time.sleep(0.2)


def check_down(url, expected):
    with dynamo.SyncClient([url]) as client:
        down = {each["node"] for each in client.members()["members"] if each["opinion"] == "down"}
    assert down == set(expected), f"{url} reports {down} as down"


def main(source, seed, urls, victims):
    assert Path(dynamo.__file__).parents[1] == Path(source), f"imported {dynamo.__file__}"
    programs = [*keys.PROGRAMS, *codecs.PROGRAMS]
    if hasattr(dynamo, "BucketClient"):  # both this name and model classes are new in 0.7.0
        programs += models.PROGRAMS
    outcomes = {}
    with dynamo.SyncClient(urls, timeout_s=30) as client:

        def start(program, number):
            return ProgramRun(client, urls[0], program.__name__, number, seed, outcomes)

        for url in urls:
            retry(check_down, url, ())
        for name, properties in BUCKET_TYPES.items():
            retry(client.create_bucket_type, name, properties)
        for name in BUCKET_TYPES:
            retry(client.activate_bucket_type, name)
        for program in programs:
            for number in range(ROUNDS):
                program(start(program, number))

        waiting = [program(start(program, 0), set(victims)) for program in outages.PROGRAMS]
        for program in waiting:
            next(program)
        for pid in victims.values():
            os.kill(pid, signal.SIGKILL)
        for url in urls:
            retry(check_down, url, victims)
        for program in waiting:
            next(program, None)
    json.dump(outcomes, sys.stdout, indent=1)


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
