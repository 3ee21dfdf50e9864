"""Only `imports` loads this."""

from shop.framework import task


@task
def imported():
    return "imported"
