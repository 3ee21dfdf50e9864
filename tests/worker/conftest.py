"""The fixtures that the tests of apps, workers and test helpers share. pytest finds them by these imports."""

from support.app_fixtures import dead_rows, may_time_out, mq, with_and_without_preload, working  # noqa: F401
