"""Notices when Django's test environment is set up or torn down, as `manage.py test` and pytest-django do.

Django sends no signal for that, and `mail.outbox` also exists outside tests. The only record is the attribute
`saved_data` of the private `_TestState`, so that class is replaced with an object that reports changes. Importing its
module would cost every process of a project 7 MB, so the replacement waits until someone else imports it.

`app/client/django_tests.py` has what an app does during those tests.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any, Final

from echomq.helpers.after_import import after_import

_MODULE: Final = "django.test.utils"


@cache
def watch(on_change: Callable[[bool], None]) -> None:
    """Call `on_change` with True once the test environment is set up, and with False when it is torn down."""

    class State:
        def __setattr__(self, name: str, value: object) -> None:
            super().__setattr__(name, value)
            on_change(True)

        def __delattr__(self, name: str) -> None:
            super().__delattr__(name)
            on_change(False)

    def replace_state(module: Any) -> None:
        saved_data = getattr(getattr(module, "_TestState", None), "saved_data", None)
        module._TestState = state = State()  # noqa: SLF001  (Django has no public name for it)
        if saved_data is not None:
            state.saved_data = saved_data

    after_import([_MODULE], replace_state)
