"""Runs a control command received from another process, such as ["heal", "n1", "n3"]."""

from collections.abc import Sequence

from chaos.clusters.control import ClusterControl
from chaos.errors import SettingError
from chaos.faults.fault import Fault
from chaos.faults.kinds import KINDS
from chaos.faults.switches import parse_mechanisms


async def run_verb(control: ClusterControl, words: Sequence[str], key: object = None) -> str:
    """Run a repair or a membership change, or inject a fault that `control.undo(key)` ends.

    Returns a description of the result. Errors from `ClusterControl` propagate.
    """
    match words:
        case ["heal", kind, *rest] if kind in KINDS:
            return await control.heal(" ".join([kind, *rest]))
        case ["heal", *groups] if len(groups) <= 2:
            return await control.heal(*groups)
        case ["heal", *_]:
            raise SettingError(
                "heal takes at most two groups of nodes, or one fault such as `throttle n1`"
            )
        case ["start", *groups] if len(groups) <= 1:
            return await control.start(*groups)
        case ["recover"]:
            return await control.recover()
        case ["enable"]:
            switches = control.switches
            names = [name for name in switches if name in control.repairs or not switches[name]]
            return await control.switch_repairs(names, is_enabled=True)
        case ["enable" | "disable" as verb, *names]:
            return await control.switch_repairs(
                parse_mechanisms(names), is_enabled=verb == "enable"
            )
        case ["add"]:
            return await control.add()
        case ["leave", nodes]:
            return await control.leave(nodes)
        case ["show"]:
            rows = [f"{name:<4}{node.url}  {node.state}" for name, node in control.nodes.items()]
            return "\n".join(
                [*rows, await control.describe(), *control.describe_disabled_repairs()]
            )
    return await control.inject(Fault.parse(" ".join(words)), key)
