"""Every form of a server's URL, what is refused, and that no text shows a password."""

from __future__ import annotations

import pytest

from echomq.app.app_loader import Address
from echomq.identity.errors import InvalidInputError
from echomq.runtime.connection_factory import ConnectionFactory
from echomq.wire.url import TLS, Service, Target, parse_url


@pytest.mark.parametrize(
    ("url", "target"),
    [
        ("valkey://localhost", Target()),
        ("redis://localhost:6380/3", Target(port=6380, database=3)),
        ("redis://h/?db=4", Target(host="h", database=4)),
        ("redis://h/4?db=4", Target(host="h", database=4)),
        ("valkey://10.0.0.1:7000", Target(host="10.0.0.1", port=7000)),
        ("valkey://[::1]:7000/1", Target(host="::1", port=7000, database=1)),
        ("valkey://[fe80::2]", Target(host="fe80::2")),
        ("valkey://ann:s%40c%2Fr%3At@h", Target(host="h", user="ann", password="s@c/r:t")),
        ("valkey://:secret@h", Target(host="h", password="secret")),
        ("valkey://ann@h", Target(host="h", user="ann")),
        ("valkey://:@h", Target(host="h")),
        ("valkeys://h", Target(host="h", tls=TLS())),
        ("rediss://h?ssl_cert_reqs=none", Target(host="h", tls=TLS(verify=False))),
        ("rediss://h?check_hostname=false", Target(host="h", tls=TLS(check_hostname=False))),
        (
            "rediss://h?ssl_ca_certs=/ca.pem&ssl_certfile=/c.pem&ssl_keyfile=/k.pem&ssl_check_hostname=true",
            Target(host="h", tls=TLS(ca_certs="/ca.pem", certfile="/c.pem", keyfile="/k.pem")),
        ),
        ("rediss://h?ssl_cert_reqs=CERT_NONE&ssl_strict=false", Target(host="h", tls=TLS(verify=False, strict=False))),
        ("redis://:a,b;c@a,[::1]:2,c/0", Target(host="a", password="a,b;c", other_hosts=(("::1", 2), ("c", 6379)))),
        ("unix:///run/valkey.sock", Target(path="/run/valkey.sock")),
        ("unix:///a%20b/s?db=2", Target(path="/a b/s", database=2)),
        ("unix://ann:secret@/s", Target(path="/s", user="ann", password="secret")),
        ("redis://", Target()),
        ("valkey:///1", Target(database=1)),
        ("redis://:secret@:7/2", Target(port=7, database=2, password="secret")),
        ("redis://h?username=ann&password=s%26t", Target(host="h", user="ann", password="s&t")),
        ("unix://ann@/s?db=1&password=secret", Target(path="/s", database=1, user="ann", password="secret")),
        ("redis+socket://:secret@/s?virtual_host=1", Target(path="/s", database=1, password="secret")),
        ("socket:///s?virtual_host=/2", Target(path="/s", database=2)),
        ("redis://?socket_timeout=7&socket_connect_timeout=0.5", Target(call_timeout=7, connect_timeout=0.5)),
        ("redis://?socket_timeout=7&call_timeout=9&socket_connect_timeout=", Target(call_timeout=9)),
        ("redis://?protocol=2&health_check_interval=30&decode_responses=True&max_connections=5", Target()),
        ("rediss://?ssl_cert_reqs=optional", Target(tls=TLS())),
        ("rediss://?ssl_check_hostname=Off", Target(tls=TLS(check_hostname=False))),
        ("rediss://?ssl_exclude_verify_flags=[VERIFY_X509_STRICT]", Target(tls=TLS(strict=False))),
    ],
)
def test_valid_urls_parse_to_the_expected_target(url: str, target: Target) -> None:
    assert parse_url(url) == target


@pytest.mark.parametrize(
    "url",
    [
        "valkey+sentinel://:pw@a,[::1]:7/main/2",
        "redis+sentinel://:pw@a:26379,[::1]:7/main?db=2",
        "redis-sentinel://pw@a,[::1]:7/2?sentinelMasterId=main",
        "sentinel://:pw@a/2;sentinel://:pw@[::1]:7/2?master_name=main",
        "sentinel://:pw@a;sentinel://[::1]:7/main/2",
    ],
)
def test_sentinel_url_formats_of_other_libraries_parse_to_the_same_target(url: str) -> None:
    service = Service("main", (Target("a", 26379), Target("::1", 7)))
    assert parse_url(url) == Target("a", 26379, database=2, password="pw", service=service)


@pytest.mark.parametrize(
    ("url", "sentinel"),
    [
        ("redis+sentinel://u:p@a:1/m?sentinel_username=s&sentinel_password=t", Target("a", 1, user="s", password="t")),
        ("rediss+sentinel://a:1/m?ssl_ca_certs=/ca", Target("a", 1, tls=TLS("/ca"))),
        ("rediss+sentinel://a:1/m?ssl_ca_certs=/ca&sentinel_ssl_ca_certs=/own", Target("a", 1, tls=TLS("/own"))),
        ("valkeys+sentinel://a:1/m?sentinel_ssl=false", Target("a", 1)),
        ("valkey+sentinel://a:1/m?sentinel_ssl=true", Target("a", 1, tls=TLS())),
    ],
)
def test_sentinels_have_separate_credentials_and_tls_settings(url: str, sentinel: Target) -> None:
    assert parse_url(url).service == Service("m", (sentinel,))


@pytest.mark.parametrize(
    ("url", "says"),
    [
        ("http://h", "must begin with valkey://"),
        ("localhost:6379", "must begin with valkey://"),
        ("valkey:h", "must begin with valkey://"),
        ("", "must begin with valkey://"),
        ("valkey+sentinel:///main", "has no host"),
        ("redis://:one@h?password=two", "one password before the '@' and another after the '?'"),
        ("redis://h?socket_timeout=soon", "socket_timeout='soon' must be a number of seconds"),
        ("valkey://h:port", "host or port"),
        ("valkey://h:70000", "host or port"),
        ("valkey://h:0", "port must be from 1 to 65535, not 0"),
        ("valkey://[::1", "host or port"),
        ("valkey://h/one", "database 'one' must be a number"),
        ("valkey://h/-1", "database '-1' must be a number"),
        ("valkey://h/1/2", "database '1/2'"),
        ("redis://h/99999999999999999999", "database '99999999999999999999' must be a number from 0 to 2147483647"),
        ("redis://h/2147483648", "from 0 to 2147483647"),
        ("redis://h?db=" + "9" * 5_000, "from 0 to 2147483647"),
        ("valkey://h/1?db=2", "two databases"),
        ("rediss://h?ssl_min_version=772", "unknown option 'ssl_min_version'"),
        ("valkey://h?db=1&db=1", "appears twice"),
        ("valkey://h?ssl_cert_reqs=none", "requires TLS"),
        ("rediss://h?ssl_cert_reqs=maybe", "'required' or 'none'"),
        ("rediss://h?check_hostname=maybe", "'true' or 'false'"),
        ("rediss://h?ssl_keyfile=/k", "requires ssl_certfile"),
        ("rediss://h?ssl_password=x", "requires ssl_certfile"),
        ("rediss://h?ssl_ca_data=/ca.pem", "for a file, use ssl_ca_certs"),
        ("valkey://a,,b", "has no host"),
        ("valkey://a:1,b:x", "host or port"),
        ("valkey://h?sentinel_password=x", "begin the URL with valkey+sentinel://"),
        ("valkey+sentinel://h/m?ssl_strict=false", "begin the URL with valkeys+sentinel://"),
        ("sentinel://a/0;sentinel://b/0", "add ?master_name="),
        ("sentinel://a/one?master_name=two", "must name exactly one service"),
        ("sentinel://a/m/0;sentinel://b/m/1", "differ only in host and port"),
        ("valkey://h#x", "%23"),
        ("unix://", "has no socket path"),
        ("unix:///", "has no socket path"),
        ("unix://relative/path", "must be absolute"),
    ],
)
def test_invalid_urls_are_rejected_with_the_reason(url: str, says: str) -> None:
    with pytest.raises(InvalidInputError) as refusal:
        parse_url(url)
    assert says in str(refusal.value)


def test_bytes_url_is_rejected() -> None:
    with pytest.raises(InvalidInputError, match="must be a string, not bytes"):
        parse_url(b"valkey://h")  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "url",
    [
        "valkey://ann:hunter2@h:port",
        "valkey://ann:hunter2@h/x",
        "valkey://ann:hunter2@h?nonsense=1",
        "valkey://ann:hun/ter2@h",
        "valkey://ann:hunter2#@h",
        "valkey://ann:hunter2",
        "valkey://:hunter2/0",
        "valkey://hunter2@h:port",
        "valkey://h:1:hunter2",
        "valkey://h/0:hunter2",
        "valkey://h:1,password=hun@ter2:x",
        "valkey://h?hunter2",
        "valkey://h?password:hunter2",
        "valkey://h?password=hun&ter2=x",
        "valkey://h?password=hun#ter2",
        "valkey://:1?ter2=x@h",
        "valkey://:hunter2@h?password=other-ter2",
        "unix://:/hunter2@/s",
        "hunter2",
        "h:1:hunter2",
        ":hunter2@valkey://h",
        "http://ann:hunter2@h",
        "unix://ann:hunter2@host/s",
        "valkey://h/1/2?password=hunter2",
        "ann:hunter2@h",
        "valkey://ann:1/ter2@h",
        "valkey://ann:1?ter2@h",
        "h?ssl_password=hunter2",
        "rediss://h?ssl_password=hun@ter2",
        "valkey+sentinel://h/m?sentinel_password=hun&ter2",
        "valkey+sentinel://h/m/0&sentinel_password=hunter2",
        "valkey+sentinel://h/m?db=0?sentinel_password=hunter2",
        "sentinel://:hunter2@a;sentinel://:hunter2@b",
    ],
)
def test_url_errors_never_show_the_password(url: str) -> None:
    with pytest.raises(InvalidInputError) as refusal:
        parse_url(url)
    assert "ter2" not in str(refusal.value)
    assert "ter2" not in repr(refusal.value)


def test_target_repr_hides_passwords() -> None:
    target = parse_url("valkey://ann:hunter2@[::1]:7")
    assert "hunter2" not in repr(target)
    assert target.address == "[::1]:7"
    assert "hunter2" not in repr((parse_url("redis://hunter2@h"), parse_url("redis://h?password=hunter2")))
    assert "ter2" not in repr(
        parse_url("rediss+sentinel://h/m?sentinel_password=ter2&ssl_certfile=c&ssl_password=ter2")
    )


def test_passwords_are_hidden_in_the_repr_of_a_connection_factory_or_address() -> None:
    url = "valkey+sentinel://:hunter2@h/m?sentinel_password=hunter2"
    assert "hunter2" not in repr((ConnectionFactory(url), Address("tasks:mq", server=(url, None))))


def test_error_names_the_missing_certificate_file() -> None:
    with pytest.raises(InvalidInputError, match=r"ssl_ca_certs='/no/such\.pem'"):
        TLS(ca_certs="/no/such.pem").context()
    with pytest.raises(InvalidInputError, match=r"ssl_certfile='/no/such\.pem'"):
        TLS(certfile="/no/such.pem").context()


@pytest.mark.parametrize(
    "url", ["valkey://h", "valkey://:pw@h:7/2", "valkey://h?db=2", "valkey+sentinel://h/main", "unix:///a.sock?db=2"]
)
def test_spaces_around_a_url_are_ignored(url: str) -> None:
    assert parse_url(f" {url}") == parse_url(f"{url} ") == parse_url(f"\t{url} \r\n") == parse_url(url)


def test_a_password_or_a_path_may_end_in_a_space() -> None:
    assert parse_url(" valkey://h?password=a=b ").password == "a=b "
    assert parse_url(" unix:///a.sock ").path == "/a.sock "
