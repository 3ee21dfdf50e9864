"""`--arg-file` keeps a decimal's digits, and reads no more than could be sent."""

from decimal import Decimal
from typing import Any

import pytest
from pydantic import BaseModel, Field, RootModel

from echomq import InvalidInputError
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
