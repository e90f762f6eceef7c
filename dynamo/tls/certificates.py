"""The certificates that a node runs with. They are read again whenever their files change.

New files replace the old ones only if peers and clients that accept the old will accept the new.
Connections that are open keep the certificate that they began with.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import chain
from typing import Final

from dynamo.core.support.metrics import Gauge, Metric
from dynamo.errors import ConfigError
from dynamo.settings.schema import NodeConfig
from dynamo.tls.contexts import RENEW, TlsContexts, certificate_files_of, load_tls_contexts
from dynamo.tls.names import node_uri

log = logging.getLogger(__name__)

CHECK_INTERVAL_S = 5.0
"""How often the certificate files are checked for changes."""

WARNING_S: Final = 30 * 86_400.0
"""The log warns once a day during this period before a certificate expires."""

_REMEDIES: Final = {"certs_dir": RENEW, "http_cert": "obtain a new certificate from its CA"}


class NodeCertificates:
    """The certificates of one node.

    Attributes:
        contexts: the TLS contexts that new connections use.
    """

    def __init__(self, config: NodeConfig, cluster: str, wall_ms: Callable[[], int]) -> None:
        """Read the files that `certs_dir` and `http_cert` name; at least one is set.

        With an expired `http_cert` a node still starts, because its peers need its replicas.

        Raises:
            ConfigError: they are not usable.
        """
        self._config = config
        self._uri = node_uri(cluster, config.node_id)
        self._wall_ms = wall_ms
        self._seen_file_stamps = self._file_stamps()
        self.contexts = load_tls_contexts(certificate_files_of(config), self._uri)
        self._are_files_refused = False
        self._warned_at_s: dict[tuple[str, str], float] = {}

    @property
    def _now_s(self) -> float:
        return self._wall_ms() / 1000

    @property
    def remaining_validity_s(self) -> float:
        """The time until the first certificate expires; negative afterwards."""
        return (
            min(certificate.valid_until_s for certificate in self.contexts.shown.values())
            - self._now_s
        )

    def why_invalid(self) -> str:
        """Why clients or other nodes refuse this node now; "" if all certificates are valid."""
        for setting, shown in self.contexts.shown.items():
            if lapse := shown.why_invalid(self._now_s):
                return f"the certificate in {setting} {lapse}"
        return ""

    def metrics(self) -> Sequence[Metric]:
        """For `/stats` and `/metrics`."""
        return [
            Gauge(
                "certificate_expires_seconds",
                "time until the node's earliest certificate expiry; negative once it has expired",
                lambda: math.floor(self.remaining_validity_s),
            ),
            Gauge(
                "certificate_files_refused",
                "1 if the new certificate files are unusable and the previous certificates remain"
                " in use",
                lambda: int(self._are_files_refused),
            ),
        ]

    async def watch(self) -> None:
        """Reload changed files until cancelled. A thread reads them, since a disk may stall."""
        while True:
            await asyncio.to_thread(self.reload_if_changed)
            await asyncio.sleep(CHECK_INTERVAL_S)

    def reload_if_changed(self) -> None:
        """Reload the files if they have changed, and warn of certificates that expire."""
        stamps = self._file_stamps()
        if (
            stamps != self._seen_file_stamps or self._are_files_refused
        ):  # retry refused files: a certificate may have become valid since
            try:
                self.contexts = self._read_new_contexts()
                self._are_files_refused = False
                log.info("certificates reloaded")
            except ConfigError as error:
                self._are_files_refused = True
                if stamps != self._seen_file_stamps:
                    log.error(
                        "certificate reload failed; keeping the previous certificates",
                        extra={"reason": str(error)},
                    )
            self._seen_file_stamps = stamps
        self._warn_of_expiry()

    def _read_new_contexts(self) -> TlsContexts:
        contexts = load_tls_contexts(certificate_files_of(self._config), self._uri)
        for setting, new in contexts.shown.items():
            old = self.contexts.shown[setting]
            if (lapse := new.why_invalid(self._now_s)) and not old.why_invalid(self._now_s):
                raise ConfigError(f"[node] {setting}: {new.file} {lapse}; {_REMEDIES[setting]}")
            if old.trusted and old.trusted.isdisjoint(new.vouching):
                raise ConfigError(
                    f"[node] {setting}: {new.file} is signed by a different CA than the one in"
                    " use; run `dynamo cert create` on the original certificate directory, or"
                    " change the CA with `dynamo cert rotate`, installing every step"
                )
        return contexts

    def _warn_of_expiry(self) -> None:
        now_s = self._now_s
        for setting, shown in self.contexts.shown.items():
            left_s = shown.valid_until_s - now_s
            lapse = shown.why_invalid(now_s)
            is_due = now_s - self._warned_at_s.get((setting, lapse), -math.inf) >= 86_400
            if is_due and (lapse or left_s < WARNING_S):
                self._warned_at_s[setting, lapse] = now_s
                facts = {"file": shown.file, "remedy": _REMEDIES[setting]}
                if lapse:
                    log.error("certificate %s", lapse, extra=facts)
                else:
                    days = int(left_s // 86_400)
                    log.warning("certificate expires soon", extra={"days": days, **facts})

    def _file_stamps(self) -> list[object]:
        stamps: list[object] = []
        for path in filter(None, chain(*certificate_files_of(self._config).values())):
            with suppress(OSError):
                found = path.stat()
                stamps.append((path, found.st_ino, found.st_mtime_ns, found.st_ctime_ns))
        return stamps


def certificates_of(
    config: NodeConfig, cluster: str, wall_ms: Callable[[], int]
) -> NodeCertificates | None:
    """The certificates of a node; None if its settings name none.

    Raises:
        ConfigError: they are not usable.
    """
    return (
        NodeCertificates(config, cluster, wall_ms) if config.certs_dir or config.http_cert else None
    )
