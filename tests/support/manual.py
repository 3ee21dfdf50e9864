"""Reads the manual's programs, and follows its terminal sessions as a reader would."""

from __future__ import annotations

import contextlib
import os
import pty
import re
import shlex
import signal
import subprocess
import sys
import termios
from collections.abc import Iterator
from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"

_BLOCK = re.compile(r"^```(python|console)\n(.*?)^```$", re.DOTALL | re.MULTILINE)
_FILE_LINE = re.compile(r"# (\w+\.py)(, continued)?\n")
_PROGRAMS = {"python": [], "echomq": ["-m", "echomq"], "pytest": ["-m", "pytest"]}


def files_of(page: Path) -> dict[str, str]:
    """The files that a reader has saved by the page's end: blocks that begin `# NAME.py` or `# NAME.py, continued`."""
    files = {}
    for _, block in _BLOCK.findall(page.read_text(encoding="utf-8")):
        _save(block, files)
    return files


def snippet(page: str, containing: str) -> str:
    """Return the page's only Python program or fragment that contains this text."""
    blocks = re.findall(
        r"^```(?:py|python)\n(.*?)^```$", (DOCS / page).read_text(encoding="utf-8"), re.DOTALL | re.MULTILINE
    )
    (found,) = (block for block in blocks if containing in block)
    return found


def section(link: str) -> str:
    """Return the text under the heading that a link such as `moving.md#restoring-a-snapshot` leads to."""
    page, anchor = link.split("#")
    sections = re.split(r"^#+ ", (DOCS / page).read_text(encoding="utf-8"), flags=re.MULTILINE)
    [found] = [text for text in sections if text.lower().replace(" ", "-").startswith(f"{anchor}\n")]
    return found


def steps(link: str) -> list[str]:
    """Return the numbered steps of a section."""
    return re.findall(r"^\d\. (.*\n(?: .*\n|\n)*)", section(link), re.MULTILINE)


def commands_in(text: str, program: str = "echomq", **values: str) -> list[list[str]]:
    """Return the arguments of each command for `program` in the text, with `values` in place of those words."""
    lines = re.findall(rf"(?:`|```sh\n +){program} ([^`\n]+)", text)
    return [[values.get(word, word) for word in shlex.split(line)] for line in lines]


def _save(block: str, files: dict[str, str]) -> None:
    if named := _FILE_LINE.match(block):
        files[named[1]] = f"{files[named[1]]}\n\n{block}" if named[2] else block


def follow(page: Path, folder: Path, changes: dict[str, str] | None = None) -> list[str]:
    """Save the page's files and type its commands in order, in a terminal. Return the commands.

    Each command must print the lines that the page shows, among others. A worker or dashboard runs until `^C`, or to
    the page's end. `changes` replaces text in commands, such as a port.
    """
    files, typed, environment = {}, [], {**os.environ, "NO_COLOR": "1", "TERM": "xterm"}
    # Unbuffered, `print` writes the text and the newline separately, so another process's output can come between.
    environment.pop("PYTHONUNBUFFERED", None)
    with contextlib.ExitStack() as running:
        for language, block in _BLOCK.findall(page.read_text(encoding="utf-8")):
            if language == "python":
                _save(block, files)
                for name, text in files.items():
                    (folder / name).write_text(text, encoding="utf-8")
                continue
            for command, *shown in map(str.splitlines, re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]):
                typed.append(command)
                for old, new in (changes or {}).items():
                    command = command.replace(old, new)
                program, *words = shlex.split(command)
                if program == "export":
                    environment.update(word.split("=", 1) for word in words)
                    continue
                with contextlib.ExitStack() as this:
                    process, lines = this.enter_context(_terminal([*_PROGRAMS[program], *words], folder, environment))
                    _expect([line for line in shown if line != "^C"], lines, command)
                    if words[0] in ("worker", "dash"):
                        if "^C" not in shown:
                            running.push(this.pop_all())
                            continue
                        process.send_signal(signal.SIGINT)
                    rest = "".join(lines)
                    assert process.wait() == 0, f"{command}\n{rest}"
    return typed


@contextlib.contextmanager
def _terminal(words: list[str], folder: Path, environment: dict[str, str]):
    ours, theirs = pty.openpty()
    termios.tcsetwinsize(theirs, (24, 80))
    process = subprocess.Popen(
        [sys.executable, *words], cwd=folder, env=environment, stdin=subprocess.DEVNULL, stdout=theirs, stderr=theirs
    )
    os.close(theirs)
    with open(ours, encoding="utf-8") as screen:  # noqa: PTH123  (a descriptor)

        def lines() -> Iterator[str]:
            with contextlib.suppress(OSError):  # raised on Linux once the last writer has closed the terminal
                while line := screen.readline():
                    yield line

        try:
            yield process, lines()
        finally:
            process.terminate()
            list(lines())
            process.wait()


def _expect(shown: list[str], lines: Iterator[str], command: str) -> None:
    """Read until every line in `shown` has been printed. Jobs run concurrently, so the order does not matter."""
    printed = ""
    try:
        while shown:
            printed += (line := next(lines))
            if found := next((each for each in shown if is_shown_as(line, each)), None):
                shown.remove(found)
    except BaseException as error:  # the output ended, or the test timed out
        raise AssertionError(f"{command} did not print {shown}, but:\n{printed}") from error


def is_shown_as(line: str, shown: str) -> bool:
    """Whether `line` contains the words of `shown` in order, ignoring ids and measurements."""
    words = iter(_words(line))
    return all(word in words for word in _words(shown))


def _words(line: str) -> list[str]:
    line = re.sub(r"\x1b\[[0-9;]*m|\.\.\.|,", " ", line)
    line = re.sub(r"\d+ ms late", "", line)
    line = re.sub(r"JOB\w{11}|process \d+|\d+\.\d+s?|\d{4,}", "#", line)
    return line.split()
