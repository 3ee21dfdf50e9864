"""Arrays of numbers are stored as lists, and come back as their annotation says."""

import sys
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import date
from types import ModuleType
from typing import Annotated, Any

import numpy as np
import pytest
from numpy.typing import NDArray
from pydantic import BaseModel, PlainSerializer

from echomq import EchoMQ, chain, current_job, previous
from echomq.app.payload.signature import Arguments
from echomq.errors import EnvelopeError, JobDefinitionError, ResultError, SerializationError
from support.apps import burst

Vectors = NDArray[np.float32]
MATRIX = np.array([[0.1, 2], [3, 4]], np.float32)
PIXELS = np.array([255, 0], np.uint8)


@dataclass
class Embedding:
    vector: Vectors


def annotated(function, **annotations):
    function.__annotations__ = {name.rstrip("_"): kind for name, kind in annotations.items()}
    return function


def as_result(annotation, value):
    with (mq := EchoMQ()).eager():
        return mq.job(name="gives")(annotated(lambda: value, return_=annotation)).enqueue().get(0)


def as_argument(annotation, value):
    arrived = []
    with (mq := EchoMQ()).eager():
        mq.job(name="takes")(annotated(lambda x: arrived.insert(0, x), x=annotation)).enqueue(value)
    return arrived[0]


@pytest.mark.table
@pytest.mark.parametrize("through", [as_result, as_argument])
@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (Any, MATRIX, MATRIX.tolist()),
        (list, MATRIX, MATRIX.tolist()),
        (list[list[float]], MATRIX, MATRIX.tolist()),
        (dict, {"a": np.array([True])}, {"a": [True]}),
        (np.ndarray, MATRIX, MATRIX),
        (NDArray, np.arange(3), np.arange(3)),
        (NDArray[np.floating], MATRIX, MATRIX),
        (NDArray[np.float64], MATRIX, MATRIX.astype(float)),
        (tuple[np.ndarray, Any, np.ndarray], (PIXELS, PIXELS, MATRIX), (PIXELS, [255, 0], MATRIX)),
        (tuple[int, np.ndarray], (2**70, PIXELS), (2**70, PIXELS)),
        (dict[int, np.ndarray], {1: PIXELS}, {1: PIXELS}),
        (Vectors, MATRIX, MATRIX),
        (Vectors, np.array([[0.1, 2], [3, 4]]), MATRIX),
        (Vectors, [[0.1, 2], [3, 4]], MATRIX),
        (Vectors, np.zeros(0), np.zeros(0, np.float32)),
        (Annotated[Vectors, "two by two"] | None, MATRIX, MATRIX),
        (list[Vectors], MATRIX, list(MATRIX)),
        (Embedding, Embedding(MATRIX), Embedding(MATRIX)),
        (NDArray[np.uint64], np.array([1, 2**64 - 1], np.uint64), np.array([1, 2**64 - 1], np.uint64)),
    ],
)
def test_an_array_comes_back_as_annotated(through, annotation, value, expected):
    assert repr(through(annotation, value)) == repr(expected)


@pytest.mark.parametrize("through", [as_result, as_argument])
@pytest.mark.parametrize(
    ("annotation", "value", "why"),
    [
        (Any, np.array([1, np.nan]), "no form in JSON"),
        (Vectors, np.array([1, np.inf]), "no form in JSON"),
        (Embedding, Embedding(np.array([np.nan])), "no form in JSON"),
        (Vectors, np.array([1e300]), "array of float32"),
        (Vectors, [[1], [1, 2]], "array of float32"),
        (Vectors, ["1"], "array of float32"),
        (NDArray[np.int64], MATRIX, "array of int64"),
        (NDArray[np.uint8], np.array([256]), "array of uint8"),
        (np.ndarray, np.array([1j]), "real numbers"),
        (np.ndarray, np.ma.array([1, 2], mask=[0, 1]), "MaskedArray is not JSON"),
    ],
)
def test_array_that_cannot_round_trip_is_rejected(through, annotation, value, why):
    with pytest.raises((SerializationError, ResultError), match=why):
        through(annotation, value)


@dataclass
class Image:
    pixels: np.ndarray


def test_argument_is_refused_where_its_dtype_cannot_be_restored():
    assert as_argument(Image | Embedding, Image(np.arange(2))).pixels.dtype == np.int64
    with pytest.raises(SerializationError, match=r"Image.pixels holds an array of uint8 .* NDArray\[np.uint8\]"):
        as_argument(Image | Embedding, Image(PIXELS))


def test_set_beside_an_array_is_sent_without_pydantic(monkeypatch):
    monkeypatch.setitem(sys.modules, "pydantic_core", None)
    monkeypatch.delitem(sys.modules, "pydantic")
    tags, pixels = as_argument(tuple[set[str], np.ndarray], ({"a"}, PIXELS))
    assert (tags, pixels.dtype) == ({"a"}, np.uint8)


def test_model_may_read_its_array_as_a_list():
    class Series(BaseModel, arbitrary_types_allowed=True):
        points: Annotated[np.ndarray | list[int], PlainSerializer(lambda points: [*map(int, points)])]

    assert as_argument(Series, Series(points=PIXELS)).points == [255, 0]


def test_the_decorator_refuses_an_array_of_text():
    with pytest.raises(JobDefinitionError, match="real numbers"):
        as_argument(NDArray[np.str_], None)


@pytest.mark.table
@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (Vectors, MATRIX, list(MATRIX)),
        (np.ndarray, MATRIX, list(MATRIX)),
        (list[Vectors], MATRIX, list(MATRIX)),
        (list[list[float]], MATRIX, MATRIX.tolist()),
        (Any, MATRIX, MATRIX.tolist()),
        (Vectors, MATRIX[1], [3.0, 4.0]),
        (np.ndarray, np.array(["spam", "ham"]), ["spam", "ham"]),
    ],
)
def test_array_returned_by_a_batch_function_gives_each_job_one_row(mq, caplog, annotation, value, expected):
    embed = mq.batch(name="embed", queue=mq.default_queue, size=2)(
        annotated(lambda rows: value[rows], return_=annotation)
    )
    jobs = [embed.enqueue(row) for row in range(2)]
    burst(mq)
    assert repr([job.get(0) for job in jobs]) == repr(expected)
    assert "kept" not in caplog.text


def test_arrays_pass_through_flows_steps_streams_and_test_assertions(server):
    mq = EchoMQ()

    @mq.job(name="double")
    def double(matrix: Vectors) -> Vectors:
        return matrix * 2

    @mq.job(name="rows")
    def rows(matrix: Vectors) -> Iterator[Vectors]:
        yield from current_job().step("double", double.function, matrix)

    with mq, mq.testing(server.url):
        job = chain(double.s(MATRIX), rows.s(previous())).enqueue()
        mq.assert_enqueued(double.s(MATRIX))
        with pytest.raises(AssertionError):
            mq.assert_enqueued(double.s(MATRIX + 1))
        mq.drain_blocking(raise_errors=True)
        assert repr(list(job.job.stream(timeout=0))) == repr(list(MATRIX * 4))


@pytest.mark.parametrize("annotation", [np.ndarray, NDArray[np.uint8], Any])
def test_dtype_reaches_an_open_annotation_whatever_the_sender_has_annotated(mq, server, annotation):
    load = mq.job(name="load")(annotated(lambda: PIXELS, return_=annotation))
    name_dtype = mq.job(name="name_dtype")(annotated(lambda pixels: pixels.dtype.name, pixels=np.ndarray))
    with EchoMQ(server.url) as sender:
        remote = sender.remote("name_dtype", queue=name_dtype.queue)(annotated(lambda pixels: None, pixels=annotation))
        jobs = [remote.enqueue(pixels=PIXELS), chain(load.s(), name_dtype.s(previous())).enqueue()]
        burst(mq)
        assert [job.get(0) for job in jobs] == ["uint8"] * 2


@pytest.mark.parametrize("name", ["object", "str", "complex64", "datetime64", "U99999999", "(9,)f4", ""])
def test_stored_dtype_must_be_one_of_real_numbers(name):
    arguments = Arguments("takes", annotated(lambda x: None, x=np.ndarray))
    with pytest.raises(EnvelopeError, match="a dtype that is not one of real numbers"):
        arguments.decode_arguments([[1, 2]], {}, [((0,), [f"dtype:{name}"])])


def test_stored_dtype_is_ignored_unless_its_path_leads_to_a_list():
    arguments = Arguments("takes", annotated(lambda x: None, x=np.ndarray))
    unset = [(path, ["dtype:uint8"]) for path in [(), (1,), (0, "key"), (0, 0), ("x",)]]
    (array,), _ = arguments.decode_arguments([[1, 2]], {}, [*unset, ((0,), [])])
    assert array.dtype == np.int64


def test_other_values_are_stored_while_numpy_is_being_imported(monkeypatch):
    monkeypatch.setitem(sys.modules, "numpy", ModuleType("numpy"))
    assert as_result(list[date | None], [date.min, None]) == [date.min, None]
