"""Subscribe to a queue's events with `events(conn, queue)`, on a blocking or an async connector."""

from echomq.runtime.events.subscriber import AsyncEvents, Event, Events, events

__all__ = ["AsyncEvents", "Event", "Events", "events"]
