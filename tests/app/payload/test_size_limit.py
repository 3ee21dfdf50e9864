"""A value over `max_payload` is refused before it is decoded, and whatever fits in some form still passes."""

import signal
import tracemalloc
import zlib
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np
import pytest
from numpy.typing import NDArray
from pydantic import BaseModel, Field, model_validator

from echomq import EchoMQ, chain, current_job
from echomq.errors import PayloadTooLargeError, ResultError
from support.apps import burst
from support.subprocesses import starting

Vectors = NDArray[np.float32]
IMAGE = np.zeros((1_000, 1_000, 3), np.float32)


@dataclass
class Embedding:
    vector: Vectors


class Zip:
    name = "zlib"
    encode, decode = staticmethod(zlib.compress), staticmethod(zlib.decompress)


def as_argument(annotation, value, **options):
    arrived = []

    def takes(x):
        arrived.append(x)

    takes.__annotations__ = {"x": annotation}
    with (mq := EchoMQ(**options)).eager():
        mq.job(name="takes")(takes).enqueue(x=value)
    return arrived[0]


def as_result(annotation, value, **options):
    def gives():
        return value

    gives.__annotations__ = {"return": annotation}
    with (mq := EchoMQ(**options)).eager():
        return mq.job(name="gives")(gives).enqueue().get(0)


BOTH_WAYS = pytest.mark.parametrize("through", [as_argument, as_result])


def refused(through, annotation, value, **options):
    error = PayloadTooLargeError if through is as_argument else ResultError
    with pytest.raises(error, match=r"is [a-z ]*[\d,]+ bytes.* at most [\d,]+ are allowed"):
        through(annotation, value, **options)


@BOTH_WAYS
@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Vectors, IMAGE),
        (Any, IMAGE),
        (dict, {"image": IMAGE}),
        (Embedding, Embedding(IMAGE)),
        (list[Vectors], list(IMAGE)),
    ],
    ids=["annotated", "untyped", "in a dict", "in a dataclass", "many small ones"],
)
def test_large_arrays_are_refused_without_becoming_lists(through, annotation, value):
    through(Vectors, IMAGE[0, 0])  # imports what is needed
    tracemalloc.start()
    try:
        refused(through, annotation, value)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < IMAGE.nbytes


@BOTH_WAYS
def test_array_that_just_fits_passes(through):
    digits = np.ones(450, np.int8)
    assert through(NDArray[np.int8], digits, max_payload=1_000).tolist() == digits.tolist()


@BOTH_WAYS
def test_codec_can_still_compress_a_value_that_is_over_the_limit(through):
    rows = [Embedding(np.zeros(5_000, np.float32))]
    assert through(list[Embedding], rows, max_payload=1_000, codec=Zip())[0].vector.shape == (5_000,)


@BOTH_WAYS
def test_oversized_dataclasses_are_not_decoded(through):
    made = []

    @dataclass
    class Row:
        number: int

        def __post_init__(self):
            made.append(self)

    rows = [Row(number) for number in range(500)]
    refused(through, list[Row], rows, max_payload=1_000)
    assert len(made) == 500


class OneWay(BaseModel):
    validated: ClassVar[int] = 0
    number: int = Field(validation_alias="n", serialization_alias="a_long_key_that_only_the_output_has")

    @model_validator(mode="before")
    @classmethod
    def count(cls, data):
        cls.validated += 1
        return data


@BOTH_WAYS
def test_oversized_models_are_not_validated(through):
    rows = [OneWay(n=number) for number in range(500)]
    before = OneWay.validated
    refused(through, list[OneWay], rows, max_payload=1_000)
    assert OneWay.validated == before


def test_models_pass_if_they_fit_with_their_input_keys():
    rows = [OneWay(n=number) for number in range(50)]
    assert as_argument(list[OneWay], rows, max_payload=1_000) == rows


class RejectsItsDefault(BaseModel):
    note: str = Field("x" * 2_000, max_length=10)


@BOTH_WAYS
def test_models_pass_if_they_fit_without_their_unset_fields(through):
    assert through(RejectsItsDefault, RejectsItsDefault(), max_payload=1_000) == RejectsItsDefault()


def test_large_array_is_refused_as_a_step_s_value_and_in_a_flow(mq):
    @mq.job(name="renders", max_attempts=1)
    def renders():
        current_job().step("image", lambda: IMAGE)

    with pytest.raises(PayloadTooLargeError, match="is at least 6,000,000 bytes"):
        chain(renders.s(), mq.job(name="takes")(lambda x: None).s(IMAGE)).enqueue()
    job = renders.enqueue()
    burst(mq)
    assert "at least 6,000,000 bytes" in job.info().error


RENDERS_IN_A_PROCESS = """
import os
import numpy as np
from echomq import EchoMQ

mq = EchoMQ(os.environ["ECHOMQ_URL"], default_queue=os.environ["QUEUE"])

@mq.job(name="renders", process=True, max_attempts=1)
def renders(side: int):
    return np.zeros((side, side, 3), np.float32)
"""


@pytest.mark.slow
def test_large_array_is_refused_as_the_result_of_a_job_process(server, queue, tmp_path):
    with (
        EchoMQ(server.url, default_queue=queue) as mq,
        starting(tmp_path, RENDERS_IN_A_PROCESS, server, queue, signal.SIGINT) as start,
    ):
        large, small = (mq.remote("renders").enqueue(side) for side in (1_000, 1))
        start("--pool", "1")
        with pytest.raises(ResultError, match="at least 6,000,000 bytes"):
            large.get(60)
        assert small.get(60) == [[[0, 0, 0]]]
