"""An app's queues as Prometheus metrics: `REGISTRY.register(Collector(mq))` (docs/monitoring.md)."""

from echomq.integrations.prometheus import Collector

__all__ = ["Collector"]
