"""The base class of everything that a seed can draw: configurations, workloads, faults, operations.

Parts know nothing of each other. They share only the `Site`, so any of them can run beside any
other, unless one of the two declares a conflict.
"""

from contextlib import nullcontext
from dataclasses import replace
from types import MappingProxyType


class OneOf:
    """A class attribute of a part, for which each instance draws one of these values."""

    def __init__(self, *values):
        self.values = values

    def __repr__(self):
        return f"OneOf{self.values}"


class Part:
    """One ingredient of a simulation. The trial calls its hooks in the order of their definition.

    Attributes:
        region: the cluster that it affects, if that region exists. The default is the main one.
        name: identifies the part in plans, reports and commands.
        weight: how often a seed draws it, relative to the other parts of its kind.
        needs: the configurations that a plan with this part must include.
        conflicts: maps the name of each part that cannot run with this one to the reason.
        excused: the errors that nodes may log because of this part.
        loses_data: whether the part destroys a node's disk.
        disables_repair: whether it keeps the replicas from converging.
        cluster_settings, node_settings: the settings that it changes.
    """

    region = ""
    name = ""
    weight = 1.0
    needs = ()
    conflicts = MappingProxyType({})
    excused = frozenset()
    loses_data = False
    disables_repair = False
    cluster_settings = MappingProxyType({})
    node_settings = MappingProxyType({})

    def __init__(self, site):
        self.site = site
        self.rng = site.new_rng(self.name)
        for attribute in dir(type(self)):
            if isinstance(choices := getattr(type(self), attribute), OneOf):
                setattr(self, attribute, self.rng.choice(choices.values))

    @classmethod
    def using(cls, **attributes):
        """The same part with other class attributes, for a profile or a regression test."""
        unknown = [name for name in attributes if not hasattr(cls, name)]
        assert not unknown, f"{cls.name} has no attributes {unknown}"
        return type(cls.__name__, (cls,), attributes)

    @property
    def world(self):
        return self.site.region(self.region)

    def configure(self, options):
        """Return the `WorldOptions` with this part's changes. The world does not exist yet."""
        return replace(
            options,
            cluster=replace(options.cluster, **self.cluster_settings),
            settings=replace(options.settings, **self.node_settings),
        )

    def installed(self):
        """A context manager that lasts for the whole simulation, for example to patch a limit."""
        return nullcontext()

    def prepare_machines(self, world):
        """Change the machines of a cluster whose nodes have not started yet."""

    async def set_up(self):
        """Prepare the running, healthy cluster."""

    async def check(self):
        """Check the final state. All faults have ended, and the replicas have converged."""

    async def check_destructively(self):
        """Run a last check, which may leave the cluster unusable. No node is restarted."""

    def report(self, rule, key, text):
        """Record that a rule is broken."""
        self.site.report(rule, key, f"{self.name}: {text}")

    def count(self, event, times=1):
        """Count an event, so that a test can assert that the simulation has reached it."""
        self.site.seen[f"{self.name}: {event}"] += times


def are_in_conflict(one, other):
    return other.name in one.conflicts or one.name in other.conflicts
