"""Warn the operator before the daemon's TLS certificate or its CA expires."""

import math
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from cryptography.x509 import Certificate

    from ffd.daemon.dependencies import Dependencies
    from ffd.daemon.telemetry import Metrics
    from ffd.host.config.settings import DaemonSettings

NOTICE_S = 30 * 86_400  # The alert FfdCertificateExpiring has the same rule.
ADVICE = "renew it as `ffd docs run-a-daemon` says, because running tasks trust only the CA of their start"


class CertificateWarnings:
    """The check for expiring certificates. It reads the files each time, so a renewal shows at once."""

    def __init__(self, deps: Dependencies, metrics: Metrics) -> None:
        self._settings = deps.settings.daemon
        self._clock = deps.clock
        metrics.gauge("ffd_certificate_remaining_seconds", "Time until tls_cert or tls_ca expires", self._remaining_s)

    def current(self) -> tuple[str, ...]:
        """Return the warnings for the daemon's status."""
        return expiry_warnings(self._settings, self._clock.wall_ms() / 1000)

    def _remaining_s(self) -> float:
        expiries_s = [date.timestamp() for date in _expiry_dates(self._settings).values()]
        return min(expiries_s, default=math.inf) - self._clock.wall_ms() / 1000


def expiry_warnings(settings: DaemonSettings, now_s: float) -> tuple[str, ...]:
    warnings = []
    for path, date in _expiry_dates(settings).items():
        remaining_s = date.timestamp() - now_s
        if remaining_s < 0:
            warnings.append(f"the certificate {path} expired on {date:%Y-%m-%d %H:%M} UTC; {ADVICE}")
        elif remaining_s < NOTICE_S:
            warnings.append(f"the certificate {path} expires on {date:%Y-%m-%d %H:%M} UTC; {ADVICE}")
    return tuple(warnings)


def _expiry_dates(settings: DaemonSettings) -> dict[str, datetime]:
    """Map the paths of `tls_cert` and `tls_ca` to the times at which those files expire.

    `tls_cert` holds a certificate chain, and its earliest date counts. `tls_ca` holds CAs, and their latest date
    counts. CAs that issued nothing in the chain are ignored, unless that would leave none, as behind a proxy.
    """
    chain = _read_certificates(settings.tls_cert)
    authorities = _read_certificates(settings.tls_ca)
    issuer_names = {each.issuer for each in chain}
    issuers = [each for each in authorities if each.subject in issuer_names]
    dates = {}
    if authorities:
        dates[settings.tls_ca] = max(each.not_valid_after_utc for each in issuers or authorities)
    if chain:
        dates[settings.tls_cert] = min(each.not_valid_after_utc for each in chain)
    return dates


def _read_certificates(path: str) -> list[Certificate]:
    """Return the certificates in a PEM file, or an empty list if the file is unreadable or invalid."""
    if not path:
        return []
    from cryptography import x509  # a slow import

    try:
        return x509.load_pem_x509_certificates(Path(path).read_bytes())
    except OSError, ValueError, x509.InvalidVersion:
        return []
