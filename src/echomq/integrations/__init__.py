"""Integrations with other libraries, each an optional extra.

Users import them from top-level modules such as `echomq.sentry`, not from this package.
"""
