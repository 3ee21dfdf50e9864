"""The dashboard as an ASGI application."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Iterable, MutableMapping
from typing import Any, TypeAlias

from echomq.api import EchoMQ
from echomq.dashboard.access_control import MAX_FORM_BYTES, AccessControl, below
from echomq.dashboard.page_context import Mask
from echomq.dashboard.visitor import Allow, Headers, Visitor

Message: TypeAlias = MutableMapping[str, Any]
Receive: TypeAlias = Callable[[], Awaitable[Message]]
Send: TypeAlias = Callable[[Message], Awaitable[None]]


def dashboard(
    mq: EchoMQ,
    *,
    allow: Allow,
    mask: Mask | None = None,
    decode: bool = False,
    hosts: Iterable[str] | None = None,
    prefix: str | None = None,
) -> Callable[[Message, Receive, Send], Awaitable[None]]:
    """Return the dashboard as an ASGI application, for `app.mount("/queue", ...)` in FastAPI or Starlette.

    Args:
        mq: The app.
        allow: A plain or async function that gets each request's `Visitor`, and returns `"write"`, `"read"`, or None to
            answer 403. It is required, because an application's own guards do not cover what it mounts.
        mask: A function that gets the name and value of each job argument, and returns what to show. It also sees
            `meta`, the values of steps, and the result as `"result"`.
        decode: Show arguments that the app's codec has encoded. Otherwise they are hidden.
        hosts: Refuse any other `Host` header. Set this if `allow` asks for no login, or a web page could get in by DNS
            rebinding. Default: any host.
        prefix: The path under which visitors reach it, such as `"/queue"`, for a mount that sets no `root_path` or
            `SCRIPT_NAME`, such as Litestar's.

    Raises:
        InvalidInputError: An argument is invalid.

    Example:
        ```python
        from echomq.dashboard import Access, Visitor, dashboard
        from tasks import mq

        def may(visitor: Visitor) -> Access:
            return "write" if visitor.scope["session"].get("staff") else None

        pages = dashboard(mq, allow=may)
        ```
    """
    control = AccessControl(mq, allow, mask, decode, hosts, prefix)

    async def application(scope: Message, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            await _serve(control, allow, scope, receive, send)
        elif scope["type"] == "websocket":
            await send({"type": "websocket.close"})
        elif scope["type"] == "lifespan":
            for _ in ("startup", "shutdown"):
                await send({"type": f"{(await receive())['type']}.complete"})

    return application


async def _serve(control: AccessControl, allow: Allow, scope: Message, receive: Receive, send: Send) -> None:
    headers = Headers((name.decode("latin-1"), value.decode("latin-1")) for name, value in scope["headers"])
    visitor = Visitor(headers, client[0] if (client := scope.get("client")) else "", scope)
    returned = await asyncio.to_thread(allow, visitor)  # in a thread, since `allow` may query a database
    access = await returned if inspect.isawaitable(returned) else returned
    method, prefix = scope["method"], scope.get("root_path", "").rstrip("/")
    if (answer := control.refusal(visitor, access, method)) is None:
        form = await _body(receive) if method == "POST" else b""
        if form is None:
            return
        path, query = below(prefix, scope["path"]), scope.get("query_string", b"")
        answer = await asyncio.to_thread(control.answer, visitor, access, method, prefix, path, query, form)
    encoded = [(name.lower().encode(), value.encode("latin-1")) for name, value in answer.headers.items()]
    await send({"type": "http.response.start", "status": answer.status, "headers": encoded})
    await send({"type": "http.response.body", "body": b"" if method == "HEAD" else answer.body})


async def _body(receive: Receive) -> bytes | None:
    """Read the request body until it ends or exceeds the size limit.

    Return None if the client disconnects, because a truncated filter could match too many jobs.
    """
    body = bytearray()
    while (message := await receive())["type"] == "http.request":
        body += message.get("body", b"")
        if not message.get("more_body") or len(body) > MAX_FORM_BYTES:
            return bytes(body)
    return None
