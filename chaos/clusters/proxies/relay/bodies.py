"""The request bodies of the relay's API, with Toxiproxy's defaults.

A request that the relay cannot carry out as Toxiproxy would raises `SettingError` here, before it
has any effect.
"""

from collections.abc import Mapping
from typing import Annotated, Final

import msgspec

from chaos.clusters.local.ports import HOST
from chaos.clusters.proxies.toxiproxy.messages import ProxySpec
from chaos.errors import SettingError
from chaos.faults import links
from chaos.faults.links import Stream, Toxic, ToxicKind
from dynamo.core.ids import Address

_ATTRIBUTES: Final = {
    ToxicKind.LATENCY: ("latency", "jitter"),
    ToxicKind.BANDWIDTH: ("rate",),
    ToxicKind.SLICER: ("average_size", "size_variation", "delay"),
    ToxicKind.LIMIT_DATA: ("bytes",),
    ToxicKind.RESET_PEER: ("timeout",),
    ToxicKind.TIMEOUT: ("timeout",),
}

_Amount = Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]
_Address = Annotated[str, msgspec.Meta(pattern=r"\A[\w.:\[\]-]+:[0-9]{1,5}\Z")]


class ToxicBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A toxic to add, or new attributes for an existing one."""

    name: str = ""
    type: ToxicKind | None = None
    stream: Stream = Stream.DOWNSTREAM
    toxicity: float = 1.0
    attributes: dict[str, _Amount] | None = None

    def create_toxic(self) -> Toxic:
        """The new toxic, in which omitted attributes are 0."""
        if self.type is None:
            raise SettingError(f"type is required, and must be one of {', '.join(ToxicKind)}")
        zeros = dict.fromkeys(_ATTRIBUTES[self.type], 0)
        return self.update_toxic(Toxic(kind=self.type, stream=self.stream, attributes=zeros))

    def update_toxic(self, old: Toxic) -> Toxic:
        """The toxic with the given attributes. As in Toxiproxy, it keeps its type and stream."""
        if self.toxicity != 1:
            raise SettingError("the built-in relay supports only a toxicity of 1; use Toxiproxy")
        attributes = {**old.attributes, **(self.attributes or {})}
        _check_attributes(old.kind, old.stream, attributes)
        return Toxic(kind=old.kind, stream=old.stream, attributes=attributes)


class ProxyBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A proxy to create, or changes to an existing one. As in Toxiproxy, `toxics` is read-only."""

    name: str = ""
    listen: _Address | None = None
    upstream: _Address | None = None
    enabled: bool | None = None
    toxics: object = None

    def create_spec(self) -> ProxySpec:
        """The new proxy's name and addresses. By default, it listens on a free port."""
        if not self.name or self.upstream is None:
            raise SettingError("a proxy requires a name and an upstream address")
        listen = _parse_address(self.listen or f"{HOST}:0")
        return ProxySpec(self.name, listen, _parse_address(self.upstream))

    def require_same_addresses(self, spec: ProxySpec) -> None:
        """Reject a change to the addresses of an existing proxy."""
        for given, current in ((self.listen, spec.listen), (self.upstream, spec.upstream)):
            if given is not None and _parse_address(given) != current:
                raise SettingError(
                    "the built-in relay cannot change a proxy's addresses; delete and recreate it"
                )


def _check_attributes(kind: ToxicKind, stream: Stream, attributes: Mapping[str, int]) -> None:
    if unknown := attributes.keys() - _ATTRIBUTES[kind]:
        raise SettingError(
            f"unknown attribute {min(unknown)!r:.40}; {kind} has {', '.join(_ATTRIBUTES[kind])}"
        )
    negative = {name for name, value in attributes.items() if value < 0}
    if negative and not Toxic(kind=kind, stream=stream, attributes=attributes).loss_share:
        raise SettingError(f"{min(negative)} must not be negative")
    # These constructors reject the values with which a stream would make no progress.
    if kind is ToxicKind.BANDWIDTH:
        links.bandwidth(stream, attributes["rate"])
    elif kind is ToxicKind.SLICER:
        links.slicer(stream, attributes["average_size"], attributes["size_variation"])


def _parse_address(text: str) -> Address:
    host, _, port = text.rpartition(":")
    if int(port) > 65535:
        raise SettingError(f"port must be at most 65535, got {port}")
    return Address(host.strip("[]"), int(port))
