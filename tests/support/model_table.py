"""One small value for each feature of pydantic, and for arrays and time zones, with what must become of it.

The sections follow pydantic's documentation. A feature that the installed pydantic lacks has no row.
`tests/app/payload/test_model_table.py` sends each value in every way.
"""

import dataclasses
import math
from collections import deque
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from functools import cached_property
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypeVar
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import numpy as np
import pydantic
from numpy.typing import NDArray
from pydantic import (
    AfterValidator,
    AliasChoices,
    AliasGenerator,
    AliasPath,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Discriminator,
    Field,
    PlainSerializer,
    PlainValidator,
    PrivateAttr,
    RootModel,
    Tag,
    WrapSerializer,
    WrapValidator,
    computed_field,
    create_model,
    field_serializer,
    field_validator,
    model_serializer,
    model_validator,
)
from pydantic.alias_generators import to_camel
from typing_extensions import TypedDict

T = TypeVar("T")

PYDANTIC = tuple(map(int, pydantic.VERSION.split(".")[:2]))
SECRET = "hunter2"
"""The value of excluded fields, which no payload, log or error may contain."""


class Refused(NamedTuple):
    """The value is refused, with a reason that matches this pattern. `ways` limits that to some ways to send."""

    reason: str
    ways: tuple[str, ...] | None = None


class Lossy(NamedTuple):
    """An argument or a signal is refused, with a reason that matches this pattern. Finished work is stored anyway."""

    reason: str


class Limit(NamedTuple):
    """The value arrives so that `holds` is true of it, and the reference has this sentence."""

    sentence: str
    holds: Callable[[Any], bool]


class Row(NamedTuple):
    """A value, its annotation, and what becomes of it. Without an outcome it arrives equal."""

    value: Any
    annotation: Any
    outcome: Refused | Lossy | Limit | None


ROWS: dict[str, Row] = {}

NOT_READ_BACK = Refused("validators must accept what its serializers write, and not change it")
NAN = Refused("it holds a NaN or an infinity")
NOW = datetime(2026, 3, 28, 9, 0, 0, 123_456, UTC)
BERLIN = NOW.replace(tzinfo=ZoneInfo("Europe/Berlin"))
ZONE = "A datetime keeps its offset but loses its zone"


def row(name: str, value: Any, outcome: Refused | Lossy | Limit | None = None, annotation: Any = None) -> None:
    assert name not in ROWS
    ROWS[name] = Row(value, annotation or type(value), outcome)


def model(annotation: Any, field: Any = ..., /, **config: Any) -> Any:
    """Return a model with the field `my_value`, and with a second field that stays unset."""
    return create_model("Model", __config__=ConfigDict(**config), my_value=(annotation, field), spare=(int, 7))


def not_null(value: Any) -> Any:
    if value is None:
        raise ValueError("may be left out, but not null")
    return value


class Colour(Enum):
    RED = "red"


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"
    lives: int = 9


class Kitten(Cat):
    weeks: int = 1


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"


class Puppy(Dog):
    pass


class Outgoing(BaseModel, frozen=True):
    user_id: int = Field(serialization_alias="userId")


class Patch(BaseModel):
    name: str | None = None
    email: Annotated[str | None, AfterValidator(not_null)] = None
    active: bool = True


class Purge(BaseModel, frozen=True):
    account: int
    token: str = Field("", exclude=True)


# Models


class Box(BaseModel, Generic[T]):
    item: T


class Tree(BaseModel):
    node_id: int = Field(serialization_alias="id")
    children: list[Tree] = []


class Counter(BaseModel):
    start: int = 0
    _count: int = PrivateAttr(0)

    def counted(self) -> Counter:
        self._count += 1
        return self


class Derived(BaseModel):
    text: str
    _size: int

    def model_post_init(self, _: Any, /) -> None:
        self._size = len(self.text)

    @cached_property
    def upper(self) -> str:
        return self.text.upper()


@dataclasses.dataclass
class Pair:
    left: Outgoing
    right: Patch


@pydantic.dataclasses.dataclass
class Point:
    x: int = Field(gt=0)


@pydantic.dataclasses.dataclass
class AliasedPoint:
    x: int = Field(serialization_alias="X")


class Entry(TypedDict):
    user: Outgoing


row("nested", model(list[Cat])(my_value=[Cat(), Cat(lives=1)]))
row("generic", Box[Patch](item=Patch(name="a")))
row("recursive", Tree(node_id=1, children=[Tree(node_id=2, children=[Tree(node_id=3)])]))
row("root", RootModel[list[int]]([1]))
row("root of a model", RootModel[Outgoing](Outgoing(user_id=1)))
row("model_post_init", Derived(text="abc"))
row("private attribute", Counter().counted(), Limit("A model's private attributes", lambda got: got._count == 0))
row("model_construct", Cat.model_construct(lives=3))
row("invalid model_construct", Cat.model_construct(lives="many"), Refused("lives"))
row("model_copy", Patch(name="a").model_copy(update={"active": False}))
row("subclass", Kitten(), Refused("a Kitten arrives as a Cat"), Cat)
row("subclass in a field", model(Cat)(my_value=Kitten()), Refused("a Kitten arrives as a Cat"))
row("in a dataclass", Pair(Outgoing(user_id=1), Patch(name="a")))
row("in a dict", {1: [Outgoing(user_id=1)]}, None, dict[int, list[Outgoing]])
row("optional", Patch(name="a"), None, Patch | None)
row("dataclass in a field", model(Pair)(my_value=Pair(Outgoing(user_id=1), Patch())))
row("typed dict in a field", model(Entry)(my_value={"user": Outgoing(user_id=1)}))
row("dict in a field", model(dict[date, Outgoing])(my_value={NOW.date(): Outgoing(user_id=1)}))
row("set in a field", model(frozenset[Outgoing])(my_value={Outgoing(user_id=n) for n in range(9)}))
row("deque in a field", model(deque[Patch])(my_value=[Patch(name="a"), Patch(email="b")]))
row("pydantic dataclass", Point(1))
row("pydantic dataclass with a one-way alias", AliasedPoint(1))
row("pydantic dataclass with a one-way alias, in a field", model(AliasedPoint)(my_value=AliasedPoint(1)), NOT_READ_BACK)

# Fields


class Area(BaseModel, extra="forbid"):
    side: int

    @computed_field
    def area(self) -> int:
        return self.side**2


class Identified(BaseModel):
    id: int
    token: str = Field("", exclude=True)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Identified) and self.id == other.id

    def __hash__(self) -> int:
        return self.id


def excluded(name: str) -> Lossy:
    return Lossy(f"{name} is excluded and gets its default, so remove exclude=True")


changed_in_place = model(list[int], Field([], min_length=1))()
changed_in_place.my_value.append(1)

row("default", model(int, 1)())
row("default given explicitly", model(int, 1)(my_value=1))
row("default_factory", model(UUID, Field(default_factory=uuid4))())
row("default changed in place", changed_in_place)
row("validate_default", model(int, Field("1", validate_default=True))())
row("default of another type", model(str, None)())
row("default below min_length", model(str, Field("", min_length=1))())
row("default_factory below min_length", model(list[int], Field(default_factory=list, min_length=1))())
row("default out of range", model(int, Field(-1, ge=0))())
row(
    "default that would be converted",
    model(date, "2026-01-01")(),
    Limit("A default that pydantic would convert", lambda got: got.my_value == date(2026, 1, 1)),
)
row("invalid default_factory", model(int, Field(default_factory=lambda: -1, ge=0))(), NOT_READ_BACK)
row("constraints", model(Decimal, Field(gt=0, max_digits=4, decimal_places=2))(my_value="1.10"))
row("pattern", model(str, Field(pattern="^a"))(my_value="ab"))
row("strict field", model(date, Field(strict=True))(my_value=NOW.date()))
row("frozen field", model(int, Field(frozen=True, repr=False))(my_value=1))
row("deprecated field", model(int, Field(0, deprecated="use another", serialization_alias="v"))(my_value=1))
row("discriminator", model(Cat | Dog, Field(discriminator="kind"))(my_value=Dog()))
row(
    "callable discriminator",
    model(
        Annotated[
            Annotated[int, Tag("int")] | Annotated[str, Tag("str")], Discriminator(lambda got: type(got).__name__)
        ]
    )(my_value="1"),
)
row("smart union", model(Patch | Outgoing | int)(my_value=Patch(name="a")))
row("union that JSON can't tell apart", model(Dog | Puppy)(my_value=Puppy()), Refused("a Puppy arrives as a Dog"))
row("union_mode", model(int | str, Field(union_mode="left_to_right"))(my_value="1"))
row("computed_field", Area(side=2))
row("exclude at its default", Purge(account=1))
row("exclude", Purge(account=1, token=SECRET), excluded("Purge.token"))
row("exclude in a container", {"a": [Purge(account=1, token=SECRET)]}, excluded("Purge.token"), dict[str, list[Purge]])
row("exclude in a set", model(set[Purge])(my_value={Purge(account=1, token=SECRET)}), excluded("Purge.token"))
row("exclude that == ignores", Identified(id=1, token=SECRET), excluded("Identified.token"))
row("exclude without a default", model(str, Field(exclude=True))(my_value=SECRET), Refused("my_value is excluded"))
if PYDANTIC >= (2, 10):
    row("default_factory that takes data", model(int, Field(default_factory=lambda data: len(data)))())
if PYDANTIC >= (2, 12):
    optional = model(str | None, Field(None, exclude_if=lambda value: value in (None, SECRET)))
    row("exclude_if", optional())
    row("exclude_if, explicit None", optional(my_value=None))
    row("exclude_if, other value", optional(my_value=SECRET), Refused("my_value is excluded"))

# Aliases


class Name(BaseModel):
    first: str = Field(validation_alias=AliasPath("names", 0))
    last: str = Field(validation_alias=AliasPath("names", 2))
    city: str = Field(validation_alias=AliasPath("address", "city"))


class Swapped(BaseModel):
    a: int = Field(serialization_alias="b")
    b: int = Field(serialization_alias="a")


output_camel = AliasGenerator(serialization_alias=to_camel)
optional_outgoing = model(int | None, Field(None, serialization_alias="v"))

row("alias", model(int, Field(alias="v"))(v=1))
row("serialization_alias", Outgoing(user_id=1))
row("serialization_alias with a default", optional_outgoing(my_value=1))
row("serialization_alias, unset", optional_outgoing())
row("serialization_alias, explicit default", optional_outgoing(my_value=None))
listed_outgoing = model(list[int], Field(default_factory=list, serialization_alias="v"))
row("serialization_alias, explicit empty list", listed_outgoing(my_value=[]))
row("validation_alias", model(int, Field(validation_alias="v"))(v=1))
row("validation_alias with a default", model(int, Field(0, validation_alias="v"))(v=1))
row("two aliases", model(int, Field(validation_alias="in", serialization_alias="out"))(**{"in": 1}))
row("swapped aliases", Swapped(a=1, b=2))
row("AliasPath", Name(names=["a", "b", "c"], address={"city": "d"}))
row("AliasPath from the end", model(int, Field(validation_alias=AliasPath("v", -1, "n")))(v=[{"n": 1}]))
row("AliasPath below the name", model(int, Field(validation_alias=AliasPath("my_value", "n")))(my_value={"n": 1}))
row("AliasChoices", model(int, Field(validation_alias=AliasChoices(AliasPath("a", 0), "b")))(b=1))
row("AliasChoices with the name", model(int, Field(validation_alias=AliasChoices("a", "my_value")))(a=1))
row("alias_generator", model(int, alias_generator=to_camel)(myValue=1))
row("AliasGenerator for output", model(Outgoing, alias_generator=output_camel)(my_value=Outgoing(user_id=1)))
row("AliasGenerator for input", model(int, alias_generator=AliasGenerator(validation_alias=to_camel))(myValue=1))
row("alias_priority", model(int, Field(alias="v", alias_priority=1), alias_generator=to_camel)(myValue=1))
row("populate_by_name", model(int, Field(validation_alias="v"), populate_by_name=True)(my_value=1))
row(
    "one-way alias, extra=forbid",
    model(int, alias_generator=output_camel, extra="forbid")(my_value=1),
    Refused(NOT_READ_BACK.reason, ways=("result", "item")),
)
row(
    "one-way alias, extra=allow",
    model(int, alias_generator=output_camel, extra="allow")(my_value=1, more=2),
    Limit("the alias arrives as an extra field", lambda got: (got.my_value, got.more) == (1, 2)),
)
row(
    "one-way alias, extra=allow, unset",
    model(int, 0, alias_generator=output_camel, extra="allow")(),
    Lossy("Model gains extra fields"),
)
if PYDANTIC >= (2, 11):
    by_name = model(int, Field(alias="v"), validate_by_alias=False, validate_by_name=True)
    row("validate_by_alias=False", by_name(my_value=1))
    row("serialize_by_alias", model(int, Field(alias="v"), serialize_by_alias=True)(v=1))

# Validators


class Lowered(BaseModel):
    id: UUID = Field(default_factory=uuid4)
    email: str | None = None

    @field_validator("email")
    @classmethod
    def lower(cls, value: Any) -> str:
        return value.lower()


class ExactlyOne(BaseModel):
    limit: int = 10
    cursor: str | None = None

    @model_validator(mode="after")
    def check(self) -> ExactlyOne:
        assert len(self.model_fields_set) == 1
        return self


class Unwrapped(BaseModel):
    id: int

    @model_validator(mode="before")
    @classmethod
    def unwrap(cls, data: Any) -> Any:
        return data.get("data", data)


class Wrapped(BaseModel):
    id: int

    @model_validator(mode="wrap")
    @classmethod
    def unwrap(cls, data: Any, handler: Any) -> Any:
        return handler(data["data"])


class InContext(BaseModel):
    id: int

    @field_validator("id")
    @classmethod
    def check(cls, value: int, info: pydantic.ValidationInfo) -> int:
        assert info.context
        return value


def split(text: Any) -> Any:
    return text.split(",") if isinstance(text, str) else text


row("AfterValidator", model(Annotated[str, AfterValidator(str.lower)])(my_value="A"))
row("validator that converts again", model(Annotated[int, AfterValidator(lambda n: n * 2)])(my_value=1), NOT_READ_BACK)
row("BeforeValidator", model(Annotated[list[str], BeforeValidator(split)])(my_value="a,b"))
row("PlainValidator", model(Annotated[int, PlainValidator(lambda value: int(value))])(my_value="1"))
row("WrapValidator", model(Annotated[int, WrapValidator(lambda value, handler: handler(value))])(my_value="1"))
row("validator that rejects None", Patch(name="a"))
row("validator that rejects None, beside an explicit None", Patch(name=None))
row("validator that fails on None, beside a default_factory", Lowered())
row("model validator that reads model_fields_set", ExactlyOne(cursor="a"))
row("model validator before", Unwrapped.model_validate({"data": {"id": 1}}))
row("model validator that needs another shape", Wrapped.model_validate({"data": {"id": 1}}), NOT_READ_BACK)
row("validation context", InContext.model_validate({"id": 1}, context={"user": 1}), NOT_READ_BACK)
row("SkipValidation", model(pydantic.SkipValidation[int])(my_value="a"))
row("InstanceOf", model(pydantic.InstanceOf[Cat])(my_value=Cat()))

# Serializers


class Stamped(BaseModel):
    at: datetime

    @field_serializer("at")
    def seconds(self, at: datetime) -> int:
        return int(at.timestamp())


class Compact(BaseModel):
    note: str | None = None

    @model_serializer(mode="wrap")
    def without_none(self, handler: Any) -> Any:
        return {key: value for key, value in handler(self).items() if value is not None}


class AsText(BaseModel):
    id: int

    @model_serializer
    def text(self) -> str:
        return str(self.id)


class FromText(AsText):
    @model_validator(mode="before")
    @classmethod
    def parse(cls, data: Any) -> Any:
        return {"id": data} if isinstance(data, str) else data


joined = PlainSerializer(lambda items: ",".join(items))

row("field_serializer", Stamped(at=NOW.replace(microsecond=0)))
row("field_serializer that rounds", Stamped(at=NOW), NOT_READ_BACK)
row("PlainSerializer", model(Annotated[list[str], joined, BeforeValidator(split)])(my_value=["a", "b"]))
row("PlainSerializer without its inverse", model(Annotated[list[str], joined])(my_value=["a"]), NOT_READ_BACK)
row(
    "WrapSerializer",
    model(Annotated[int, WrapSerializer(lambda n, write: str(write(n)), when_used="json")])(my_value=1),
)
row("model_serializer", FromText(id=1))
row("model_serializer without its inverse", AsText(id=1), NOT_READ_BACK)
row("model_serializer that omits None", Compact())
row("model_serializer that omits an explicit None", Compact(note=None))
row("SerializeAsAny", model(pydantic.SerializeAsAny[Cat])(my_value=Kitten()), Refused("a Kitten arrives as a Cat"))

# Configuration


class Opaque:
    pass


assigned = model(int, 0, validate_assignment=True)()
assigned.my_value = "1"

row("str_to_lower", model(str, str_to_lower=True, str_strip_whitespace=True)(my_value=" A "))
row("str_min_length", model(str, "", str_min_length=1)())
row("extra=allow", model(int, extra="allow")(my_value=1, more=[2]))
row("extra=allow, not JSON", model(int, extra="allow")(my_value=1, at=NOW), Refused("a datetime arrives as a str"))
row("extra=forbid", model(int, extra="forbid")(my_value=1))
row("frozen", model(int, frozen=True)(my_value=1))
row("strict", model(tuple[date, UUID], strict=True)(my_value=(NOW.date(), uuid4())))
row("use_enum_values", model(Colour, use_enum_values=True)(my_value=Colour.RED))
row("use_enum_values with a default", model(Colour, Colour.RED, use_enum_values=True)())
row("validate_assignment", assigned)
row("from_attributes", model(int, from_attributes=True).model_validate(assigned))
row("revalidate_instances", model(Cat, revalidate_instances="always")(my_value=Cat()))
row("coerce_numbers_to_str", model(str, coerce_numbers_to_str=True)(my_value=1))
row("defer_build", model(int, Field(serialization_alias="v"), defer_build=True)(my_value=1))
row("hide_input_in_errors", model(str, None, hide_input_in_errors=True, loc_by_alias=False)())
row("arbitrary type", model(Opaque, arbitrary_types_allowed=True)(my_value=Opaque()), Refused("Opaque|Serialization"))
row("ser_json_timedelta", model(timedelta, ser_json_timedelta="float")(my_value=timedelta(seconds=1.5)))
row("ser_json_bytes alone", model(bytes, ser_json_bytes="base64")(my_value=b"\xff"), NOT_READ_BACK)
row("infinity", model(float)(my_value=math.inf), NAN)
row("ser_json_inf_nan=constants", model(float, ser_json_inf_nan="constants")(my_value=math.inf), NAN)
if PYDANTIC >= (2, 9):
    row("ser_json_inf_nan=strings", model(float, ser_json_inf_nan="strings")(my_value=math.inf))
    row("val_json_bytes", model(bytes, ser_json_bytes="base64", val_json_bytes="base64")(my_value=b"\xff"))
if PYDANTIC >= (2, 12):
    in_ms = model(datetime, ser_json_temporal="milliseconds", val_temporal_unit="milliseconds")
    row("ser_json_temporal", in_ms(my_value=NOW.replace(microsecond=0)))
    row("url_preserve_empty_path", model(pydantic.AnyUrl, url_preserve_empty_path=True)(my_value="http://localhost"))
if PYDANTIC >= (2, 13):
    polymorphic = create_model("Base", __config__=ConfigDict(polymorphic_serialization=True))
    child = create_model("Child", __base__=polymorphic, more=(int, 1))
    row("polymorphic_serialization", model(polymorphic)(my_value=child()), Refused("a Child arrives as a Base"))

# Pydantic's types

row("HttpUrl", model(pydantic.HttpUrl)(my_value="https://example.org/a"))
row("Json", model(pydantic.Json[list[int]])(my_value="[1]"))
row("Base64Bytes", model(pydantic.Base64Bytes)(my_value=b"/w=="))
row("SecretStr", model(pydantic.SecretStr)(my_value=SECRET), Refused("a SecretStr is written as asterisks"))
row("Any", model(Any)(my_value={"a": [1.5, None]}))
row("Any, not JSON", model(Any)(my_value=NOW), Refused("a datetime arrives as a str"))

# Arrays


@dataclasses.dataclass
class Audio:
    samples: np.ndarray


def widened(dtype: str, where: str = "it") -> Lossy:
    return Lossy(
        rf"{where} holds an array of {dtype} that becomes \w+64, so specify the dtype, as in NDArray\[np.{dtype}"
    )


def array_model(read: Callable[[Any], Any]) -> Any:
    field = Annotated[np.ndarray, BeforeValidator(read), PlainSerializer(lambda array: array.tolist())]
    return model(field, arbitrary_types_allowed=True)


for dtype in ("bool", "int64", "float64"):
    row(f"array of {dtype}", np.ones((2, 2), dtype))
for dtype in ("int16", "uint8", "uint64", "float16", "float32"):
    row(f"array of {dtype}", np.ones(3, dtype))
    row(f"array of {dtype}, named", np.ones(3, dtype), None, NDArray[np.dtype(dtype).type])
row("array of one number", np.ones(1, "int16"))
row("array without dimensions", np.ones((), "int16"), widened("int16"))
row("empty array", np.ones(0, "int64"))
row("array of an abstract dtype", np.ones(3, "float32"), None, NDArray[np.floating])
row("array in a dict", {SECRET.upper(): [np.ones(3, "int16")]}, None, dict[str, list[np.ndarray]])
row("array in a dataclass", Audio(np.ones(3, "int16")))
row(
    "array in a model",
    array_model(lambda got: np.asarray(got))(my_value=np.ones(1, "int16")),
    widened("int16", "Model.my_value"),
)
row("array in a model that sets the dtype", array_model(lambda got: np.asarray(got, "int16"))(my_value=[1, 2]))
row(
    "array of another dtype than named",
    np.array([0.1]),
    Limit("An array is rounded to the float dtype that its annotation names", lambda got: got.dtype == "float32"),
    NDArray[np.float32],
)
row("empty matrix", np.ones((0, 3)), Limit("An empty one loses its other dimensions", lambda got: got.shape == (0,)))
row("array with a NaN", np.array([math.nan]), NAN)
row("array of text", np.array(["a"]), Refused("use an array of real numbers"))

# Datetimes

row("datetime in UTC", NOW)
row("naive datetime", NOW.replace(tzinfo=None))
row("datetime with an offset", NOW.replace(tzinfo=timezone(timedelta(hours=5, minutes=30))))
row(
    "datetime with a zone",
    BERLIN,
    Limit(ZONE, lambda got: got == BERLIN and got.tzinfo == timezone(timedelta(hours=1))),
)
row(
    "datetime in the repeated hour",
    BERLIN.replace(month=10, day=25, hour=2, fold=1),
    Limit(ZONE, lambda got: (got.hour, got.utcoffset()) == (2, timedelta(hours=1))),
)
row(
    "datetime with a zone in a model",
    model(pydantic.AwareDatetime)(my_value=BERLIN),
    Limit(ZONE, lambda got: got.my_value == BERLIN and not isinstance(got.my_value.tzinfo, ZoneInfo)),
)
