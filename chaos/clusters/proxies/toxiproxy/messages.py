"""The JSON representation of proxies and toxics in Toxiproxy's HTTP API."""

from typing import Any, NamedTuple, Self

import msgspec

from chaos.faults.links import LinkState, Stream, Toxic, ToxicKind
from dynamo.core.ids import Address


class ProxySpec(NamedTuple):
    """The specification of a proxy to create."""

    name: str
    listen: Address
    upstream: Address


class ToxicJson(msgspec.Struct, frozen=True, kw_only=True):
    """A toxic and its name. Other clients of the server may add types that the lab lacks."""

    name: str
    type: str
    stream: str
    toxicity: float = 1.0
    attributes: dict[str, Any]

    @classmethod
    def from_toxic(cls, name: str, toxic: Toxic) -> Self:
        """The JSON form of a toxic, with a toxicity of 1 so that it affects every connection."""
        attributes = dict(toxic.attributes)
        return cls(name=name, type=toxic.kind, stream=toxic.stream, attributes=attributes)

    @property
    def toxic(self) -> Toxic | None:
        """The toxic without its name; None if the lab does not know its type or stream."""
        try:
            kind = ToxicKind(self.type)
            stream = Stream(self.stream.lower())
        except ValueError:
            return None
        return Toxic(kind=kind, stream=stream, attributes=self.attributes)


class ProxyJson(msgspec.Struct, frozen=True, kw_only=True):
    """A proxy and its state."""

    name: str
    listen: str
    upstream: str
    enabled: bool
    toxics: list[ToxicJson] = []

    @classmethod
    def from_spec(cls, spec: ProxySpec, state: LinkState) -> Self:
        """The JSON form of a proxy with these addresses and this state."""
        return cls(
            name=spec.name,
            listen=str(spec.listen),
            upstream=str(spec.upstream),
            enabled=state.enabled,
            toxics=[ToxicJson.from_toxic(name, toxic) for name, toxic in state.toxics.items()],
        )

    @property
    def spec(self) -> ProxySpec:
        """Its name and addresses."""
        return ProxySpec(self.name, _parse_address(self.listen), _parse_address(self.upstream))

    @property
    def state(self) -> LinkState:
        """Whether it is enabled, and its toxics of known types. The lab leaves the others alone."""
        toxics = {listed.name: toxic for listed in self.toxics if (toxic := listed.toxic)}
        return LinkState(enabled=self.enabled, toxics=toxics)


class VersionJson(msgspec.Struct, frozen=True, kw_only=True):
    """The version of the server."""

    version: str


def _parse_address(text: str) -> Address:
    host, _, port = text.rpartition(":")
    return Address(host.strip("[]"), int(port) if port.isdecimal() else 0)
