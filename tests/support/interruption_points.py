"""Raises an exception at a chosen one of the points at which CPython would run a signal handler.

Those points are the start of a function, the end of a call and a backward jump. CPython skips the end of most calls of
Python functions, so this is stricter than real signals. It never runs a handler between a built-in `__enter__` and the
block of its `with` statement, so that is no point.
"""

from __future__ import annotations

import dis
import gc
import inspect
import sys
from collections.abc import Callable, Iterator
from itertools import count
from types import FrameType

_CALLS = {code for name, code in dis.opmap.items() if name in ("CALL", "CALL_KW", "CALL_FUNCTION_EX")}


def interrupted_at_each_point(
    call: Callable[[], object], error_class: type[BaseException], prepare: Callable[[], object]
) -> Iterator[tuple[str, BaseException | None]]:
    """Run `prepare` and `call` once for each point. Yield the point's name and the exception that ended the call."""
    for number in count():
        prepare()
        interruption = _Interruption(error_class(), number)
        raised = interruption.run(call)
        if interruption.place is None:
            assert number, "the call has no points"
            assert raised is None
            return
        yield interruption.place, raised


def _is_entering_with(frame: FrameType) -> bool:
    """Return whether the frame's current call is that of `__enter__` by a `with` statement."""
    return frame.f_code.co_code[frame.f_lasti - 2] == dis.opmap["LOAD_SPECIAL"]


class _Interruption:
    """Raises `error` at the point with this number. Afterwards `place` names that point, or is None if none came."""

    def __init__(self, error: BaseException, number: int) -> None:
        self.error, self.place = error, None
        self._points_left = number
        self._is_in_unreported_call = False

    def run(self, call: Callable[[], object]) -> BaseException | None:
        """Return the exception with which the call ends, if any."""
        tracer, profiler = sys.gettrace(), sys.getprofile()
        gc.disable()  # Python drops an exception that is raised in a finalizer
        try:
            sys.settrace(self._trace)
            sys.setprofile(self._profile)
            call()
        except BaseException as error:  # noqa: BLE001  (the caller examines it)
            return error
        finally:
            sys.setprofile(profiler)
            sys.settrace(tracer)
            gc.enable()
        return None

    def _reach(self, frame: FrameType, what: str) -> None:
        if frame.f_code is not _Interruption.run.__code__:
            self._points_left -= 1
            if self._points_left == -1:
                self.place = f"{frame.f_code.co_qualname}, line {frame.f_lineno}: {what}"
                raise self.error

    def _profile(self, frame: FrameType, event: str, _: object) -> None:
        self._is_in_unreported_call = False
        # Closing an unfinished generator also counts as its call and return, but runs no signal handler.
        is_function = event in ("call", "return") and not frame.f_code.co_flags & inspect.CO_GENERATOR
        if is_function or (event == "c_return" and not _is_entering_with(frame)):
            self._reach(frame, event)

    def _trace(self, frame: FrameType, *_: object) -> Callable[..., object]:
        """Follow a frame's opcodes, for the points that the profiler misses: jumps, generators and built-in classes."""
        previous = -1

        def follow(frame: FrameType, event: str, _: object) -> Callable[..., object]:
            nonlocal previous
            if event == "opcode":
                # Closing a generator starts at code without a line, which runs no signal handler.
                if previous == -1 and frame.f_code.co_flags & inspect.CO_GENERATOR and frame.f_lineno is not None:
                    self._reach(frame, "generator resumed")
                was_in_call, jumped_back = self._is_in_unreported_call, frame.f_lasti < previous
                self._is_in_unreported_call, previous = frame.f_code.co_code[frame.f_lasti] in _CALLS, frame.f_lasti
                if was_in_call or jumped_back:
                    self._reach(frame, "backward jump" if jumped_back else "class called")
            return follow

        frame.f_trace, frame.f_trace_opcodes = follow, True  # in this order, or no opcodes are reported
        return follow
