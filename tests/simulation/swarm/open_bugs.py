"""The product's open bugs that the swarm finds, each declared by its symptom.

A violation that matches an entry does not fail its seed, but every run lists it, and `--strict`
treats it like any other. Delete an entry together with its bug.
"""

import re
from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True)
class OpenBug:
    """One symptom.

    Attributes:
        pattern: a regular expression that is found in the violation's text.
        parts: the names of the parts without which the bug cannot occur.
    """

    description: str
    pattern: str
    parts: tuple[str, ...] = ()

    def explains(self, violation, plan):
        return plan.names.issuperset(self.parts) and re.search(self.pattern, str(violation))


OPEN_BUGS: tuple[OpenBug, ...] = ()


def set_aside(result, plan):
    """Move the symptoms of open bugs from a result's `violations` to its `known`."""
    violations = []
    known = {}
    for violation in result.violations:
        bug = next((bug for bug in OPEN_BUGS if bug.explains(violation, plan)), None)
        if bug is None:
            violations.append(violation)
        else:
            known.setdefault(bug.description, []).append(violation)
    return replace(result, violations=violations, known=known)
