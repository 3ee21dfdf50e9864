"""Parses a server URL into a `Target`. No message or repr ever shows a secret.

    valkey://  redis://      [user[:password]@]host[:port][,host[:port]...][/database]
    valkeys:// rediss://     the same over TLS
    valkey+sentinel://       [user[:password]@]sentinel[:port][,sentinel[:port]...]/service[/database]
    unix://                  [user[:password]@]/path/to.sock

`+sentinel` may follow each of the first four schemes. Celery's `sentinel://a;sentinel://b?master_name=service` and
`redis+socket:///path?virtual_host=0`, and Lettuce's `redis-sentinel://a,b?sentinelMasterId=service`, work too.

Options after `?`: `username`, `password`, `db`, `wire` (`4`, `6` or `auto`), `replicas`, `eviction` (`allow`),
`connect_timeout` and `call_timeout` (seconds); `ssl_ca_certs`, `ssl_ca_path`, `ssl_ca_data`, `ssl_certfile`,
`ssl_keyfile`, `ssl_password`, `ssl_cert_reqs` (`required` or `none`), `ssl_check_hostname` and `ssl_strict`;
`sentinel_username`, `sentinel_password` and `sentinel_ssl`. The Sentinels share the `ssl_` options, except those that
are given again with `sentinel_` in front.

So that one URL serves redis-py too, its options are translated, or ignored if they only tune that client.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, Literal, NamedTuple, TypeAlias
from urllib.parse import SplitResult, parse_qsl, unquote, urlsplit

from echomq.identity.errors import InvalidInputError
from echomq.wire.native_or_script import Wire, check_wire

PasswordFunction: TypeAlias = Callable[[], "str | tuple[str, str]"]
"""Returns the password for one connect, or the user and the password."""

DEFAULT_PORT: Final = 6379
SENTINEL_PORT: Final = 26379
MAX_DATABASE: Final = 2**31 - 1
"""The largest number SELECT accepts. How many databases exist depends on the server's settings."""

_MAX_SECONDS: Final = 86_400
_SCHEME: Final = r"unix|((valkey|redis)\+)?socket|sentinel|(valkey|redis)s?([+-]sentinel)?"
_SECURE: Final = ("valkeys", "rediss")
_TLS_OPTIONS: Final = (
    "ssl_ca_certs",
    "ssl_ca_path",
    "ssl_ca_data",
    "ssl_certfile",
    "ssl_keyfile",
    "ssl_password",
    "ssl_cert_reqs",
    "ssl_check_hostname",
    "ssl_strict",
)
_TIMEOUTS: Final = ("connect_timeout", "call_timeout")
_OPTIONS: Final = ("username", "password", "db", "wire", *_TIMEOUTS, "replicas", "eviction", *_TLS_OPTIONS)
_SENTINEL_OPTIONS: Final = ("master_name", "sentinel_username", "sentinel_password", "sentinel_ssl")
_SYNONYMS: Final = {"check_hostname": "ssl_check_hostname", "sentinelMasterId": "master_name", "virtual_host": "db"}
_REDIS_PY_TIMEOUTS: Final = {"call_timeout": "socket_timeout", "connect_timeout": "socket_connect_timeout"}
_IGNORED: Final = (
    "protocol",
    "decode_responses",
    "legacy_responses",
    "encoding",
    "encoding_errors",
    "health_check_interval",
    "socket_keepalive",
    "socket_read_size",
    "retry_on_timeout",
    "retry_on_error",
    "max_connections",
    "timeout",
    "client_name",
    "lib_name",
    "lib_version",
)
"""The redis-py options to ignore. Options that affect security, such as `ssl_min_version`, are rejected instead."""
_HOST: Final = r"(\[[\w:.%]*\]|[\w.%-]*)(:\d{1,5})?"
_PLACE: Final = re.compile(rf"{_HOST}([,;] ?{_HOST})*(/[^:]*)?")
_OPEN_END: Final = re.compile(r"(?i)(password|file|certs|path)=[^&]*$|^[\w+]*(unix|socket)://[^?]*$")
"""Matches a URL that ends in a password or a path, where a trailing space may be significant."""
_ENCODE: Final = "percent-encode the characters :/?#[]@&+ in a username or password"
_BOOLEANS: Final = {
    **dict.fromkeys(("true", "t", "yes", "y", "on", "1"), True),
    **dict.fromkeys(("false", "f", "no", "n", "off", "0"), False),
}


class SettingError(InvalidInputError):
    """A connect has failed on a setting that is read each time: a certificate file, or the password function's result.

    The calls that were waiting for the connection get this error, although nothing is wrong with them.
    """


@dataclass(frozen=True, slots=True)
class TLS:
    """TLS options: how to verify the server, and which client certificate to present."""

    ca_certs: str | None = None
    certfile: str | None = None
    keyfile: str | None = None
    verify: bool = True
    check_hostname: bool = True
    ca_path: str | None = None
    ca_data: str | None = field(default=None, repr=False)
    password: str | None = field(default=None, repr=False)
    """The password that decrypts the client's key."""
    strict: bool | None = None
    """Whether certificates must follow RFC 5280 strictly. None uses Python's default, which is strict."""

    def context(self) -> ssl.SSLContext:
        """Build the SSL context. Raises `SettingError` if a file cannot be used."""
        context = self._context_with_cas()
        if self.strict:
            context.verify_flags |= ssl.VERIFY_X509_STRICT
        elif self.strict is not None:
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        if not (self.verify and self.check_hostname):
            context.check_hostname = False
        if not self.verify:
            context.verify_mode = ssl.CERT_NONE
        if self.certfile is not None:
            try:
                context.load_cert_chain(self.certfile, self.keyfile, self._key_password)
            except OSError as error:
                hint = " (is ssl_password right?)" if self.password and isinstance(error, ssl.SSLError) else ""
                raise SettingError(
                    f"ssl_certfile={self.certfile!r} with ssl_keyfile={self.keyfile!r} could not be loaded: "
                    f"{error}{hint}"
                ) from error
        return context

    def _context_with_cas(self) -> ssl.SSLContext:
        if self.ca_path is not None and not Path(self.ca_path).is_dir():
            raise SettingError(f"ssl_ca_path={self.ca_path!r} is not a folder; for one file, use ssl_ca_certs")
        try:
            return ssl.create_default_context(cafile=self.ca_certs, capath=self.ca_path, cadata=self.ca_data)
        except OSError as error:
            given = (self.ca_certs and f"ssl_ca_certs={self.ca_certs!r}", self.ca_data and "ssl_ca_data")
            raise SettingError(f"{' or '.join(filter(None, given))} cannot be read: {error}") from error

    def _key_password(self) -> str:
        """Return the password for an encrypted key. Without this callback, OpenSSL would prompt on the terminal."""
        if self.password is None:
            raise InvalidInputError(f"the key in {self.keyfile or self.certfile!r} is encrypted: set ssl_password")
        return self.password


class Service(NamedTuple):
    """A Sentinel service: the name of a primary, and the Sentinels that know its address."""

    name: str
    sentinels: tuple[Target, ...]


@dataclass(frozen=True, slots=True)
class Target:
    """A server's address (host and port, or Unix socket path) and connection settings."""

    host: str = "localhost"
    port: int = DEFAULT_PORT
    path: str | None = None
    database: int = 0
    user: str | None = field(default=None, repr=False)
    """Hidden from the repr, because some clients treat the word in `redis://word@host` as the password."""
    password: str | None = field(default=None, repr=False)
    tls: TLS | None = None
    wire: Wire | None = None
    connect_timeout: float | None = None
    call_timeout: float | None = None
    other_hosts: tuple[tuple[str, int], ...] = ()
    """The URL's hosts and ports after the first. For a node that a cluster has announced, all of the URL's hosts."""
    service: Service | None = None
    """The Sentinel service, if any. Until the Sentinels are queried, `host` and `port` are those of the first one."""
    password_function: PasswordFunction | None = field(default=None, repr=False, hash=False)
    """A function that returns the password, used instead of `password`."""
    replicas: int | None = None
    cluster_role: Literal["", "node", "home"] = ""
    """The server's role in a cluster, or an empty string outside one.

    `"home"` is the node that is expected to store the version fence, and connecting to it fails if the fence key is on
    another node. `"node"` is any node.
    """
    allows_eviction: bool = False
    internal_why_closed: Callable[[], str] | None = field(default=None, repr=False, compare=False)
    """Returns why the server has just closed a connection, or an empty string if that is unknown."""

    def at(self, host: str, port: int) -> Target:
        """Return the same settings for one server at another address."""
        return replace(self, host=host, port=port, path=None, other_hosts=())

    def seeds(self) -> tuple[Target, ...]:
        """Return one target for each host that the URL names."""
        return (replace(self, other_hosts=()), *(self.at(host, port) for host, port in self.other_hosts))

    def internal_explained(self, reason: str) -> str:
        """Return the `reason` for a lost connection, with its cause if that is known."""
        cause = self.internal_why_closed and self.internal_why_closed()
        return f"{reason}: {cause}" if cause else reason

    @property
    def address(self) -> str:
        """The address for display. It never includes a password."""
        if self.path is not None:
            return self.path
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"

    @property
    def name(self) -> str:
        """A name for the server that stays the same across failovers: its Sentinel service, or else its address."""
        if self.service is None:
            return self.address
        return f"{','.join(sentinel.address for sentinel in self.service.sentinels)}/{self.service.name}"


def parse_url(url: str) -> Target:
    """Parse a server URL, ignoring surrounding whitespace. Raises `InvalidInputError` if it is invalid."""
    if not isinstance(url, str):
        raise InvalidInputError(f"the server URL must be a string, not {type(url).__name__}")
    url = url.lstrip() if _OPEN_END.search(url.lstrip()) else url.strip()
    shown = redacted(url)
    scheme, mark, _ = url.lower().partition("://")
    if not mark or not re.fullmatch(_SCHEME, scheme):
        raise InvalidInputError(
            f"{shown!r} is not a server URL: it must begin with valkey://, redis://, valkeys://, rediss://, "
            "valkey+sentinel:// or unix://"
        )
    parts, hosts = _split(url, scheme, shown)
    if parts.fragment:
        raise InvalidInputError(f"{shown!r} contains a '#': in a username or password, write it as %23")
    options = _options(parts, shown)
    user, password = _credentials(parts, options, shown)
    wire = check_wire(options["wire"], f"{shown!r}: wire=") if "wire" in options else None
    if options.get("eviction", "allow") != "allow":
        raise InvalidInputError(f"{shown!r}: write eviction=allow, or leave that option out")
    common = Target(
        tls=_tls(options, shown) if scheme.startswith(_SECURE) else None,
        user=user,
        password=password,
        wire=wire,
        replicas=_replicas(options["replicas"], shown) if "replicas" in options else None,
        allows_eviction="eviction" in options,
        connect_timeout=_seconds("connect_timeout", options, shown),
        call_timeout=_seconds("call_timeout", options, shown),
    )
    if scheme.endswith(("unix", "socket")):
        return replace(common, path=_socket_path(url, hosts, parts, shown), database=_database("", options, shown))
    if len(hosts) == 1 and not scheme.endswith("sentinel"):
        hosts = [(host or "localhost", port) for host, port in hosts]
    if not all(host for host, _ in hosts):
        raise InvalidInputError(f"{shown!r} has no host: write {scheme}://host:port")
    if any(port == 0 for _, port in hosts):
        raise InvalidInputError(f"{shown!r}: the port must be from 1 to 65535, not 0")
    if "@" in parts.path:
        raise InvalidInputError(f"{shown!r} contains an '@' after a '/': {_ENCODE}")
    if "=" in parts.path or any("=" in host for host, _ in hosts):
        raise InvalidInputError(f"{shown!r}: write '?' before the first option")
    if scheme.endswith("sentinel"):
        return _behind_sentinels(common, hosts, parts, options, shown)
    first, *others = ((host, port or DEFAULT_PORT) for host, port in hosts)
    return replace(common.at(*first), other_hosts=tuple(others), database=_database(parts.path, options, shown))


def _split(url: str, scheme: str, shown: str) -> tuple[SplitResult, list[tuple[str, int | None]]]:
    """Return a URL's parts and its hosts, which are listed with commas or, as in Celery, as whole URLs with ';'."""
    urls: list[SplitResult] = []
    hosts: list[tuple[str, int | None]] = []
    try:
        for rest in re.split(rf"(?i);\s*{re.escape(scheme)}://", url[len(scheme) + 3 :]):
            authority = re.split("[/?#]", rest)[0]
            credentials, at, listed = authority.rpartition("@")
            urls.append(urlsplit(f"{scheme}://{credentials}{at}{rest[len(authority) :]}"))
            places = (urlsplit(f"//{host.strip()}") for host in re.split("[,;]", listed))
            hosts += ((unquote(place.hostname or ""), place.port) for place in places)
    except ValueError:
        # Don't include the original error, because its text may contain part of the password.
        raise InvalidInputError(f"{shown!r} is not a server URL: the host or port is invalid ({_ENCODE})") from None
    stated = [set(values) - {"", "/"} for values in zip(*urls, strict=True)]
    if any(len(values) > 1 for values in stated):
        raise InvalidInputError(f"{shown!r}: URLs joined by ';' may differ only in host and port")
    return SplitResult(*("".join(values) for values in stated)), hosts


def _socket_path(url: str, hosts: list[tuple[str, int | None]], parts: SplitResult, shown: str) -> str:
    if re.match("[^/]*//[^/@]*:/.*@", url):  # a password that begins with a slash
        raise InvalidInputError(f"{shown!r} contains an '@' after a '/': {_ENCODE}")
    if hosts != [("", None)]:
        raise InvalidInputError(f"{shown!r}: a Unix socket's path must be absolute, as in unix:///run/valkey.sock")
    path = unquote(parts.path)
    if path in ("", "/") or "\0" in path:
        raise InvalidInputError(f"{shown!r} has no socket path: write unix:///path/to.sock")
    return path


def _behind_sentinels(
    common: Target, hosts: list[tuple[str, int | None]], parts: SplitResult, options: dict[str, str], shown: str
) -> Target:
    name, _, database = parts.path.strip("/").partition("/")
    if name.isdigit() and not database:
        name, database = "", name
    names = {unquote(name), options.get("master_name", "")} - {""}
    if len(names) != 1:
        raise InvalidInputError(
            f"{shown!r} must name exactly one service (the name after `sentinel monitor` in the Sentinel "
            f"configuration): write {parts.scheme}://host:{SENTINEL_PORT}/mymaster/0, or add ?master_name=mymaster"
        )
    own = {key.removeprefix("sentinel_"): value for key, value in options.items() if key.startswith("sentinel_ssl_")}
    secure = _boolean("sentinel_ssl", options, shown)
    if secure is None:
        secure = common.tls is not None or bool(own)
    access = Target(
        user=options.get("sentinel_username") or None,
        password=options.get("sentinel_password") or None,
        tls=_tls(options | own, shown) if secure else None,
        connect_timeout=common.connect_timeout,
    )
    sentinels = tuple(access.at(host, port or SENTINEL_PORT) for host, port in hosts)
    return replace(
        common.at(sentinels[0].host, sentinels[0].port),
        database=_database(database, options, shown),
        service=Service(names.pop(), sentinels),
    )


def redacted(url: str) -> str:
    """Return only the scheme, hosts and path of `url`, if they look valid. Anything else may be a secret."""
    scheme, mark, rest = url.strip().partition("://")
    if not mark or not re.fullmatch(r"[\w\s'\"+.-]*", scheme):
        return url if re.fullmatch(r"[\w.-]*:\d{1,5}(/\d*)?|(/[\w.-]+){2,}|", url) else "***"
    credentials, _, place = rest.rpartition("@")
    place = re.split("[?#&]", place)[0]
    if ("=" in credentials and re.search("[?&,;]", credentials)) or "=" in place or not _PLACE.fullmatch(place):
        # Hide everything after the scheme. The '@' is missing or is inside an option's value, so the text that looks
        # like a host may be part of a secret.
        return f"{scheme}://***"
    return f"{scheme}://{'***@' if credentials else ''}{place}"


def _credentials(parts: SplitResult, options: dict[str, str], shown: str) -> tuple[str | None, str | None]:
    user = unquote(parts.username) if parts.username else None
    password = unquote(parts.password) if parts.password is not None else None
    if parts.scheme.endswith("-sentinel") and password is None:  # Lettuce writes password@host
        user, password = None, user
    for name, value in (("username", user), ("password", password)):
        if value and options.get(name) and value != options[name]:
            raise InvalidInputError(f"{shown!r} has one {name} before the '@' and another after the '?': keep one")
    # An empty user and password, as in redis://:@host, mean no credentials.
    return user or options.get("username") or None, password or options.get("password") or None


def _options(parts: SplitResult, shown: str) -> dict[str, str]:
    options: dict[str, str] = {}
    for name, value in parse_qsl(parts.query, keep_blank_values=True):
        known = _SYNONYMS.get(name, name)
        if (name, value.strip("[]")) == ("ssl_exclude_verify_flags", "VERIFY_X509_STRICT"):
            known, value = "ssl_strict", "false"
        if known in _SENTINEL_OPTIONS or (known not in _OPTIONS and known.removeprefix("sentinel_") in _TLS_OPTIONS):
            if not parts.scheme.endswith("sentinel"):
                raise InvalidInputError(
                    f"{shown!r}: option {name!r} requires Sentinel: begin the URL with valkey+sentinel://"
                )
        elif known not in (*_OPTIONS, *_REDIS_PY_TIMEOUTS.values(), *_IGNORED):
            is_name = name.isidentifier() and f"{name}=" in parts.query and "@" not in parts.query
            may_be_secret = not is_name or any(earlier.endswith("password") for earlier in options)
            which = f"that may be part of a password ({_ENCODE})" if may_be_secret else repr(name)
            allowed = _OPTIONS + (_SENTINEL_OPTIONS if parts.scheme.endswith("sentinel") else ())
            raise InvalidInputError(f"{shown!r}: unknown option {which}; valid options are {', '.join(allowed)}")
        if "password=" in value and not known.endswith("password"):
            raise InvalidInputError(f"{shown!r}: write '&' between option {name!r} and the next")
        if known in options:
            raise InvalidInputError(f"{shown!r}: option {name!r} appears twice")
        if known in _TLS_OPTIONS and not parts.scheme.startswith(_SECURE):
            secure = "valkeys+sentinel://" if parts.scheme.endswith("sentinel") else "valkeys:// or rediss://"
            raise InvalidInputError(f"{shown!r}: option {name!r} requires TLS: begin the URL with {secure}")
        options[known] = value
    return options


def _seconds(name: str, options: dict[str, str], shown: str) -> float | None:
    if name not in options and not options.get(name := _REDIS_PY_TIMEOUTS[name]):
        return None
    with suppress(ValueError):
        if 0 < (seconds := float(options[name])) <= _MAX_SECONDS:
            return seconds
    raise InvalidInputError(
        f"{shown!r}: {name}={options[name][:40]!r} must be a number of seconds above 0 and up to {_MAX_SECONDS}, "
        f"as in {name}=2.5"
    )


def _replicas(text: str, shown: str) -> int:
    if not re.fullmatch("[0-9]{1,3}", text):
        raise InvalidInputError(f"{shown!r}: replicas={text[:40]!r} must be a whole number, as in replicas=1")
    return int(text)


def _database(path: str, options: dict[str, str], shown: str) -> int:
    stated = {text.strip("/") for text in (path, options.get("db", ""))} - {""}
    if len(stated) > 1:
        raise InvalidInputError(f"{shown!r} names two databases: use either /0 or ?db=0")
    text = stated.pop() if stated else "0"
    digits = text.lstrip("0") or "0"
    if not (text.isascii() and text.isdigit()) or len(digits) > 10 or int(digits) > MAX_DATABASE:
        which = f"database {text[:40]!r}" if text in shown or text.isdigit() else "the database"
        raise InvalidInputError(f"{shown!r}: {which} must be a number from 0 to {MAX_DATABASE}")
    return int(digits)


def _boolean(name: str, options: dict[str, str], shown: str) -> bool | None:
    if name not in options:
        return None
    if (value := _BOOLEANS.get(options[name].lower())) is None:
        raise InvalidInputError(f"{shown!r}: {name} must be 'true' or 'false', not {options[name]!r}")
    return value


def _tls(options: dict[str, str], shown: str) -> TLS:
    stated = options.get("ssl_cert_reqs", "required")
    requirement = stated.lower().removeprefix("cert_")  # Celery writes CERT_REQUIRED
    if requirement not in ("required", "optional", "none"):  # to a client, optional means required
        raise InvalidInputError(f"{shown!r}: ssl_cert_reqs must be 'required' or 'none', not {stated!r}")
    for name in ("ssl_keyfile", "ssl_password"):
        if options.get(name) and not options.get("ssl_certfile"):
            raise InvalidInputError(f"{shown!r}: {name} requires ssl_certfile")
    return TLS(
        ca_certs=options.get("ssl_ca_certs") or None,
        ca_path=options.get("ssl_ca_path") or None,
        ca_data=_certificates(options["ssl_ca_data"], shown) if options.get("ssl_ca_data") else None,
        certfile=options.get("ssl_certfile") or None,
        keyfile=options.get("ssl_keyfile") or None,
        password=options.get("ssl_password") or None,
        verify=requirement != "none",
        check_hostname=_boolean("ssl_check_hostname", options, shown) is not False,
        strict=_boolean("ssl_strict", options, shown),
    )


def _certificates(text: str, shown: str) -> str:
    """Return the PEM certificates of a URL's `ssl_ca_data` option, repaired.

    A certificate that is pasted into a URL without encoding loses its newlines, and each '+' becomes a space.
    """
    bodies: list[str] = re.findall(rf"(?a){ssl.PEM_HEADER}([\w\s+/=]+){ssl.PEM_FOOTER}", text)
    if not bodies:
        raise InvalidInputError(
            f"{shown!r}: ssl_ca_data must be the text of a certificate, starting with {ssl.PEM_HEADER}; for a file, "
            "use ssl_ca_certs"
        )
    return "".join(f"{ssl.PEM_HEADER}\n{body.replace(' ', '+').strip()}\n{ssl.PEM_FOOTER}\n" for body in bodies)
