"""What an action asks before it changes anything, and what it reports afterwards."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from echomq.dashboard.markup import Html
from echomq.dashboard.page_context import Visit


class Question(NamedTuple):
    """A form or a confirmation. `yes` is the label of its main button, which it lacks if there is nothing to do."""

    title: str
    body: Html
    yes: str
    no: str = "Go back"
    other: Html | None = None
    """A second button."""
    is_risky: bool = False
    """Whether the main button deletes or cancels work, or runs withdrawn work. The focus is then on `no`."""


class Report(NamedTuple):
    """How many things an action has changed, and a message that names them."""

    changed: int
    message: str
    location: str | None = None
    """The address of the page to show next, if not the one that the visitor came from."""


class Action(NamedTuple):
    """Something that a button does. Each of these functions may raise `FieldError`, before it changes anything."""

    perform: Callable[[Visit], Report]
    question: Callable[[Visit], Question] | None = None
    confirmation: Callable[[Visit], Question | None] = lambda _: None
    """Returns a second question, if the answer to the first needs one."""
