"""Runs the same call as a native command and as a script on one server, and compares the two."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from echomq.protocol.call import Call
from support.call_runner import Runner, Scene
from support.raw import RawClient, ReplyError

_TIME_FIELDS = (b"due_ms",)
"""The fields that hold a time on the server's clock, which moves on between the command and its script."""


class NativeRunner(Runner):
    """Uses the native command wherever there is one, and never falls back to the script."""

    def reply(self, call: Call[Any]) -> Any:
        self.client.send(*(call.native_words() if call.script and call.script.native else call.words()))
        reply = self.client.receive()
        return super().reply(call) if str(reply).startswith("NOSCRIPT") else reply


class ScriptRunner(Runner):
    """Always uses the script, even if the server has the native command."""

    def reply(self, call: Call[Any]) -> Any:
        return super().reply(replace(call, script=ScriptOnly(call.script)) if call.script else call)


class ScriptOnly:
    """Wraps a script to hide its native command."""

    native = ""

    def __init__(self, script: Any) -> None:
        self.sha, self.source = script.sha, script.source


class Pair:
    """Two queues with the same job ids, one driven by native commands and the other by scripts."""

    def __init__(self, client: RawClient, queue: str) -> None:
        self.native = Scene(NativeRunner(client), f"{queue}n")
        self.script = Scene(ScriptRunner(client), f"{queue}s")
        self.mint = self.native.mint
        self.mint_many = self.native.minter.mint_many

    def arrange(self, act: Callable[[Scene], object]) -> None:
        """Run a setup function on both queues."""
        act(self.native)
        act(self.script)

    def both(self, build: Callable[[Scene], Call[Any]], view: Callable[[Any], Any] = lambda reply: reply) -> Any:
        """Check that both give the same reply (after `view`) and leave the same keys. Return the reply."""
        replies = [plain(scene.runner.reply(build(scene))) for scene in (self.native, self.script)]
        answers = [reply if isinstance(reply, ReplyError) else view(reply) for reply in replies]
        assert answers[0] == answers[1], f"the command answers {answers[0]!r}, and its script {answers[1]!r}"
        _check_same(self.dump(self.native), self.dump(self.script), "the command and its script store different values")
        return answers[0]

    def refused(self, build: Callable[[Scene], Call[Any]]) -> str:
        """Check that both refuse the call and write nothing. Return the message."""
        before = self.dump(self.native)
        answer = self.both(build)
        assert isinstance(answer, ReplyError), f"it answered {answer!r}"
        _check_same(before, self.dump(self.native), "the call was refused, but changed values")
        return str(answer)

    def take_missing(self) -> int:
        """Check that both have dropped equally many ids without a row. Return that count, and clear it."""
        count, of_script = self.native.take_missing(), self.script.take_missing()
        assert count == of_script, f"the command counts {count} ids without a row, and its script {of_script}"
        return count

    def left_to_script(self, build: Callable[[Scene], Call[Any]]) -> str:
        """Check that the command refuses the call and writes nothing. Return its fallback message."""
        before = self.dump(self.native)
        answer = self.native.runner.reply(build(self.native))
        assert isinstance(answer, ReplyError), f"it answered {answer!r}"
        _check_same(before, self.dump(self.native), "the command left the call to its script, but changed values")
        return str(answer)

    def dump(self, scene: Scene) -> dict[str, Any]:
        """Return what a queue stores: each key's content, each hash's fields, and which keys have a TTL.

        Timestamps a few seconds apart compare equal.
        """
        ask = scene.runner.client.execute_all
        keys = sorted(scene.execute("KEYS", f"{scene.keys.base}*"))
        kinds = [kind if isinstance(kind, str) else kind.decode() for kind in ask([("TYPE", key) for key in keys])]
        readers = {"zset": ("ZRANGE", 0, -1, "WITHSCORES"), "hash": ("HGETALL",)}
        commands: list[tuple[Any, ...]] = []
        for key, kind in zip(keys, kinds, strict=True):
            word, *rest = readers.get(kind, ("DUMP",))
            commands += [(word, key, *rest), ("PTTL", key)]
        replies = iter(ask(commands))
        out: dict[str, Any] = {}
        for key, kind in zip(keys, kinds, strict=True):
            name, content = key.decode().removeprefix(scene.keys.base), next(replies)
            if kind == "hash":
                for field, value in content.items():
                    out[f"{name}, field {field!r}"] = _Score(value) if field in _TIME_FIELDS else value
            elif kind == "zset":
                out[name] = [(member, _Score(score)) for member, score in content]
            else:
                out[name] = content
            if next(replies) > 0:
                out[f"{name}, has a TTL"] = True
        return out


def _check_same(one: dict[str, Any], other: dict[str, Any], problem: str) -> None:
    """Fail if two dumps differ, with a line for each key or field that does."""
    differing = [name for name in sorted(one.keys() | other.keys()) if one.get(name) != other.get(name)]
    lines = [f"{name}: {one.get(name)!r} and {other.get(name)!r}" for name in differing]
    assert not lines, "\n".join([f"{problem}:", *lines])


def plain(reply: Any) -> Any:
    """Make a reply comparable, dropping the suffix that servers add to a script's error."""
    if isinstance(reply, ReplyError):
        return _Error(str(reply).split(" script: ")[0])
    return reply


class _Error(ReplyError):
    """A refusal that equals another of the same text."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Error) and str(self) == str(other)

    def __hash__(self) -> int:
        return hash(str(self))


class _Score(float):
    """A score that allows five seconds of difference between present-day timestamps."""

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, _Score):
            return NotImplemented
        near = min(self, other) > 1.7e12 and abs(self - other) < 5_000
        return near or float(self) == float(other)

    def __ne__(self, other: object) -> bool:  # `float` has its own, which would ignore the tolerance
        return not self == other

    def __hash__(self) -> int:
        return 0
