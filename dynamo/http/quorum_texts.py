"""Explains a missed quorum: the parameter, the number of responses, and what to change. Pure."""

from collections.abc import Container, Mapping

from dynamo.errors import OutOfSpace, QuorumError


def quorum_explanation(
    error: QuorumError,
    parameters: Container[str],
    *,
    is_consistent: bool,
    is_read: bool,
    is_strict_condition: bool = False,
    counts_machines: bool = False,
    weaker: Mapping[str, int] | None = None,
) -> str:
    """One line of advice, which suggests `weaker` only if the endpoint has those `parameters`."""
    name = error.what.lower()
    # A full disk has its own remedy. The name may come from a peer, and is sent in a header.
    if isinstance(error, OutOfSpace) or not name.isidentifier():
        return ""
    is_query = "allow_partial" in parameters
    counted = "replicas"
    if name == "node_confirms":
        counted = "replicas on distinct machines"
    elif is_query or is_consistent or is_strict_condition or name in ("pr", "pw"):
        counted = "primaries"
    if counts_machines and name != "node_confirms":
        counted += " on distinct machines"
    remedies = [f"retry when more {'machines' if counts_machines else 'nodes'} are reachable"]
    if weaker and all(parameter in parameters for parameter in weaker):
        query = "&".join(f"{parameter}={count}" for parameter, count in weaker.items())
        remedies.append(f"accept weaker guarantees with {query}")
    if is_query:
        remedies.append("set allow_partial=true to accept incomplete results")
    text = (
        f"{name} requires {error.needed} of the {counted}, but {error.got} responded:"
        f" {', or '.join(remedies)}"
    )
    if is_strict_condition and not is_consistent:
        if "sloppy_condition" in parameters:
            text += (
                ", or set sloppy_condition=true to accept a winner on each side of a network"
                " partition"
            )
        return f"a conditional write needs at least a majority; {text}"
    if not is_consistent:
        return text
    if is_read and name in ("w", "pw", "dw"):
        return f"a consistent read must be confirmed by a write quorum, at least a majority; {text}"
    return f"a consistent bucket always needs at least a majority; {text}"
