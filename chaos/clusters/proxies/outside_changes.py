"""Changes that users make to a cluster's links through the proxy's API, and their effect. No IO."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Self
from urllib.parse import quote

from msgspec import structs

from chaos.clusters.cluster_state import HARMLESS_DELAY_MS, ClusterState, Pair
from chaos.clusters.proxies.toxiproxy.messages import ProxyJson, ToxicJson
from chaos.faults.links import Link, LinkState, Stream, ToxicKind

_LISTED_MAX: Final = 4
_NAME_CHARS_MAX: Final = 40

_BLOCKING_DELAY_MS: Final = 5000
"""With this delay no heartbeat arrives in time, so the nodes cannot tell the link from a cut."""


@dataclass(frozen=True, slots=True)
class OutsideChanges:
    """How the proxies differ from the faults that the lab injected. It is false if they do not.

    Attributes:
        proxies: the proxy of each link, as the server reports it.
        disabled: the links that somebody else has disabled.
        added: the toxics that somebody else has added or changed.
        undone: the links from which somebody else has removed a fault of the lab.
    """

    proxies: Mapping[Link, ProxyJson] = field(default_factory=dict)
    disabled: Sequence[Link] = ()
    added: Sequence[tuple[Link, ToxicJson]] = ()
    undone: Sequence[Link] = ()

    @classmethod
    def between(cls, wanted: Mapping[Link, LinkState], proxies: Mapping[Link, ProxyJson]) -> Self:
        """Compare each of the proxies with the state that the lab gave it."""
        disabled = []
        added = []
        undone = []
        for link, proxy in sorted(proxies.items()):
            own = wanted[link]
            if own.enabled and not proxy.enabled:
                disabled.append(link)
            for listed in proxy.toxics:
                is_own = listed.name in own.toxics and listed.toxic == own.toxics[listed.name]
                if not is_own or listed.toxicity != 1:
                    added.append((link, listed))
            names = {listed.name for listed in proxy.toxics}
            if (proxy.enabled and not own.enabled) or own.toxics.keys() - names:
                undone.append(link)
        return cls(proxies, disabled, added, undone)

    def __bool__(self) -> bool:
        return bool(self.disabled or self.added or self.undone)

    @property
    def blocks_traffic(self) -> bool:
        """Whether these changes certainly keep some node from reaching another."""
        return bool(self.disabled) or any(
            _is_cut(toxic) or _delay_ms(toxic) >= _BLOCKING_DELAY_MS for _, toxic in self.added
        )

    def apply_to(self, state: ClusterState) -> ClusterState:
        """The state with the links as they are in the proxies, and a sentence on the changes."""
        if not self:
            return state
        cuts = {pair for pair in state.cuts if pair not in self.proxies}
        unanswered = {pair for pair in state.unanswered_pairs if pair not in self.proxies}
        delays = {(a, b): ms for a, b, ms in state.delays if (a, b) not in self.proxies}
        unsteady = set[Pair]()
        for link, proxy in self.proxies.items():
            pair = (link.source, link.target)
            if not proxy.enabled:
                cuts.add(pair)
                unanswered.add(pair)
            for stream, direction in ((Stream.UPSTREAM, pair), (Stream.DOWNSTREAM, pair[::-1])):
                toxics = [t for t in proxy.toxics if t.stream.lower() == stream and t.toxicity > 0]
                if any(map(_is_cut, toxics)):
                    cuts.add(direction)
                    unanswered.add(pair)
                    continue
                if delay_ms := sum(map(_delay_ms, toxics)):
                    delays[direction] = max(delay_ms, delays.get(direction, 0))
                if not _are_harmless(toxics):
                    unsteady.add(pair)
        return structs.replace(
            state,
            cuts=sorted(cuts),
            delays=sorted((a, b, ms) for (a, b), ms in delays.items()),
            unanswered_pairs=sorted(unanswered),
            unsteady=sorted(unsteady),
            throttled=[],  # the changes may have made any link worse
            others=[*state.others, f"changed through the proxy's API: {self.describe()}"],
        )

    def describe(self) -> str:
        """Name the changes in one line of bounded length."""
        links_by_change: dict[str, list[str]] = {}
        for change, link in self._changes():
            links_by_change.setdefault(change, []).append(str(link))
        parts = [f"{change} {_abridge(links, ' ')}" for change, links in links_by_change.items()]
        return _abridge(parts, ", ")

    def _changes(self) -> Iterator[tuple[str, Link]]:
        for link in self.disabled:
            yield "disabled", link
        for link, toxic in self.added:
            kind = quote(toxic.type[:_NAME_CHARS_MAX])
            if toxic.name == f"{toxic.type}_{toxic.stream}":  # the default name says nothing more
                yield f"{kind} on", link
            else:
                yield f"{kind} toxic {toxic.name[:_NAME_CHARS_MAX]!r} on", link
        for link in self.undone:
            yield "fault removed from", link

    def describe_removal(self, proxy_url: str) -> list[str]:
        """A sentence on how to remove the faults that were added, if there are any."""
        commands = [
            f"curl -d '{{\"enabled\": true}}' {proxy_url}/proxies/{self.proxies[link].name}"
            for link in self.disabled
        ]
        commands += [
            f"curl -X DELETE {proxy_url}/proxies/{self.proxies[link].name}/toxics/"
            + quote(toxic.name, safe="")
            for link, toxic in self.added
        ]
        if len(commands) > 1:
            return [
                f"Undo each change in the proxy's API, as in `{min(commands, key=len)}`, or clear"
                f" the faults of all proxies on that server with `curl -X POST {proxy_url}/reset`."
            ]
        return [f"Undo the change in the proxy's API with `{command}`." for command in commands]


def _is_cut(listed: ToxicJson) -> bool:
    toxic = listed.toxic
    if toxic is None or listed.toxicity < 1:
        return False
    if toxic.kind is ToxicKind.BANDWIDTH:
        return toxic.attributes["rate"] == 0
    return toxic.is_stall or toxic.kind in (ToxicKind.TIMEOUT, ToxicKind.RESET_PEER)


def _delay_ms(toxic: ToxicJson) -> int:
    """The delay that a toxic adds to every connection."""
    if toxic.type != ToxicKind.LATENCY or toxic.toxicity < 1:
        return 0
    return max(int(toxic.attributes["latency"]), 0)


def _are_harmless(toxics: Sequence[ToxicJson]) -> bool:
    """Whether heartbeats reliably pass through the toxics of one stream."""
    if any(toxic.type != ToxicKind.LATENCY or toxic.attributes["latency"] < 0 for toxic in toxics):
        return False  # a negative latency is packet loss
    longest_ms = sum(toxic.attributes["latency"] + toxic.attributes["jitter"] for toxic in toxics)
    return bool(longest_ms <= HARMLESS_DELAY_MS)


def _abridge(items: Sequence[str], separator: str) -> str:
    text = separator.join(items[:_LISTED_MAX])
    left_out = len(items) - _LISTED_MAX
    return f"{text} and {left_out} more" if left_out > 0 else text
