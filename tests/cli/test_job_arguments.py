"""`--arg-file` keeps a decimal's digits, follows a byte order mark, refuses invalid JSON, and limits the size."""

import json
import sys
from decimal import Decimal
from types import SimpleNamespace
from typing import Any

import pytest
from pydantic import BaseModel, Field, RootModel

from echomq import EchoMQ, InvalidInputError
from echomq.app.payload.signature import Arguments
from echomq.cli.job_arguments import parse_arguments

DIGITS = "1.1234567890123456780"
EXACT, ROUNDED = Decimal(DIGITS), float(DIGITS)


class Payment(BaseModel):
    amount: Decimal = Field(alias="sum")
    note: Any = None


def parsed(annotation, path, max_payload=1_000):
    def take(value: annotation): ...

    return parse_arguments(Arguments("take", take), [], [str(path)], max_payload)[0][0]


@pytest.mark.parametrize(
    ("annotation", "text", "expected"),
    [
        (Decimal, "N", EXACT),
        (dict[str, Decimal], '{"a": N}', {"a": EXACT}),
        (tuple[set[Decimal], float, Any], "[[N], N, N]", ({EXACT}, ROUNDED, ROUNDED)),
        (list[Payment], '[{"sum": N, "note": N}]', [Payment(sum=EXACT, note=ROUNDED)]),
        (RootModel[set[Decimal]], "[N]", RootModel[set[Decimal]]({EXACT})),
    ],
)
def test_decimal_argument_keeps_its_full_precision(tmp_path, annotation, text, expected):
    (path := tmp_path / "value.json").write_text(text.replace("N", DIGITS) + "\r\n", encoding="utf-8-sig")
    assert repr(parsed(annotation, path)) == repr(expected)


def test_arg_file_allows_whitespace_padding_but_rejects_oversized_files(tmp_path):
    (path := tmp_path / "value.json").write_text("[1]".ljust(16_000))
    assert parsed(list[int], path) == [1]
    for too_large in (path, "/dev/zero"):
        with pytest.raises(InvalidInputError, match="over 15,984 bytes"):
            parsed(list[int], too_large, max_payload=999)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize(
    ("name", "annotation", "text", "expected"),
    [
        ("a.txt", str, "name\r\nMüller 🍵\r\n", "name\r\nMüller 🍵\r\n"),
        ("a.txt", str, "", ""),
        ("a.json", dict[str, int], '{\r\n    "thé":  2\r\n}\r\n', {"thé": 2}),
    ],
)
def test_byte_order_mark_decides_the_encoding(tmp_path, encoding, name, annotation, text, expected):
    (path := tmp_path / name).write_bytes(f"\ufeff{text}".encode(encoding))
    assert parsed(annotation, path) == expected


@pytest.mark.parametrize(
    ("data", "says"),
    [
        ("Müller".encode("cp1252"), "not valid UTF-8 at byte 1"),
        ("Müller".encode("utf-16-le"), "not valid UTF-8 at byte 2"),
        ("\ufeffab".encode("utf-16-le")[:-1], "not valid UTF-16-LE at byte 4"),
        ("\ufeffab".encode("utf-32-le"), "is in UTF-32"),
        ("\ufeffab".encode("utf-32-be"), "not valid UTF-8 at byte 2"),
    ],
)
def test_file_in_another_encoding_is_refused(tmp_path, data, says):
    (path := tmp_path / "a.txt").write_bytes(data)
    with pytest.raises(InvalidInputError, match=says):
        parsed(str, path)


@pytest.fixture
def send_file(run_cli, shop, tmp_path, monkeypatch):
    """Send a file with `--arg-file` and `--json`. Return the command's result, and the argument that was stored."""
    mq = EchoMQ(default_queue=shop.queue)
    mq.job(name="untyped")(lambda value: value)

    @mq.job(name="typed")
    def typed(value: str): ...

    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setitem(sys.modules, "sending", SimpleNamespace(mq=mq))

    def send_file(job, name, text):
        (path := tmp_path / name).write_text(text)
        result = run_cli("send", "sending:mq", job, "--arg-file", str(path), "--json")
        return result, None if result.code else json.loads(shop.row(result.json["id"])["payload"])["args"][0]

    return send_file


@pytest.mark.table
@pytest.mark.parametrize("job", ["untyped", "typed"])
@pytest.mark.parametrize("text", ["", "NaN", "-Infinity", "1,", "// note\n{}", "```json\n{}\n```", "[1,]"])
def test_invalid_json_file_is_refused(send_file, shop, job, text):
    result, _ = send_file(job, "order.JSON", text)
    assert (result.code, shop.raw.execute("EXISTS", shop.keys.pending)) == (2, 0)
    assert "is not valid JSON" in result.out + result.err


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [("note.txt", "NaN", "NaN"), ("order.json", '"text"\n', "text"), ("order.json", "{}", {})],
)
def test_text_file_or_valid_json_file_is_sent_without_a_warning(send_file, name, text, expected):
    result, sent = send_file("untyped", name, text)
    assert (result.code, result.err, sent) == (0, "", expected)
