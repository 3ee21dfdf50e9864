"""Says whose certificate a failed connect is about, and what to do. For building contexts, see `tls_contexts.py`."""

from __future__ import annotations

import ssl
from typing import Final

from echomq.wire.handshake import ServerRefusedError
from echomq.wire.sockets import certificate_names
from echomq.wire.tls_contexts import RenewalError
from echomq.wire.url import Target

# OpenSSL's X509_V_ERR codes
_UNKNOWN_AUTHORITY: Final = (2, 18, 19, 20, 21)
_OTHER_HOST: Final = (62, 64)
_ONLY_IF_STRICT: Final = range(78, 95)

_REJECTIONS: Final = (
    "ALERT_CERTIFICATE_",
    "ALERT_BAD_CERTIFICATE",
    "ALERT_UNSUPPORTED_CERTIFICATE",
    "ALERT_UNKNOWN_CA",
    "ALERT_DECRYPT_ERROR",  # a wrong signature, as from another authority of the same name
)
"""Parts of OpenSSL's names for the alerts with which a server rejects a client's certificate."""


def not_trusted(target: Target, error: ssl.SSLCertVerificationError) -> ServerRefusedError:
    """Build the error for a rejected certificate, and suggest the URL option that would fix it."""
    advice = ""
    if error.verify_code in _ONLY_IF_STRICT:
        advice = "; Python checks certificates strictly: renew the certificate, or add ssl_strict=false to the URL"
    elif error.verify_code in _UNKNOWN_AUTHORITY:
        advice = (
            "; specify its certificate authority with ssl_ca_certs, ssl_ca_path (after `openssl rehash`) or "
            "ssl_ca_data in the URL, as in rediss://host?ssl_ca_certs=ca.pem"
        )
    elif error.verify_code in _OTHER_HOST and len(names := certificate_names(target)) > 1:
        advice = (
            f"; the certificate must be valid for one of {', '.join(names)}: use a host name in the URL that the "
            "certificate covers"
        )
        if target.service is not None:
            advice += ", or make the Sentinels report host names, with resolve-hostnames and announce-hostnames"
    return ServerRefusedError(f"{target.address} is not trusted: {error.verify_message.rstrip('.')}{advice}")


def is_client_rejected(error: BaseException | None) -> bool:
    """Return whether the error is a server's alert about this client's certificate."""
    return any(name in _reason_of(error) for name in _REJECTIONS)


def _reason_of(error: BaseException | None) -> str:
    """Return OpenSSL's name for an error, or "" if it has none."""
    return (getattr(error, "reason", None) or "") if isinstance(error, ssl.SSLError) else ""


def client_certificate_advice(target: Target, error: BaseException | None, *, was_accepted: bool) -> str:
    """Return a hint, to append to the error of a connect that may have failed over this client's certificate.

    `was_accepted` means that the TLS handshake had succeeded. With TLS 1.3, a server rejects the certificate only after
    that, and its alert is lost if a reset overtakes it.
    """
    if target.tls is None:
        return ""
    path = target.tls.certfile
    if is_client_rejected(error):
        if path is None:
            return "; the server requires a valid client certificate: set ssl_certfile and ssl_keyfile"
        return f"; the server rejected this client's certificate, ssl_certfile={path!r}"
    # With TLS 1.2, the alert for a missing certificate says only that the handshake failed.
    if not (was_accepted or "ALERT_HANDSHAKE_FAILURE" in _reason_of(error)):
        return ""
    if path is None:
        return "; the server may require a client certificate (ssl_certfile)"
    return f"; the server may have rejected this client's certificate, ssl_certfile={path!r}"


def is_unrelated_to_address(error: BaseException) -> bool:
    """Return whether a connect failed over a certificate, in a way that another address or name would not fix."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return error.verify_code not in _OTHER_HOST
    return isinstance(error, RenewalError) or is_client_rejected(error)
