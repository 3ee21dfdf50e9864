"""Traces from sender to job, and histograms of times: `mq.middleware(OpenTelemetry())` (docs/monitoring.md)."""

from echomq.integrations.opentelemetry import OpenTelemetry

__all__ = ["OpenTelemetry"]
