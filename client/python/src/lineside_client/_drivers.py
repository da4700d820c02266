"""The two clients. Each carries out the effects of `_failover`, and decides nothing."""

from __future__ import annotations

import asyncio
import functools
import os
import re
import socket
import ssl
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Sequence
from contextlib import AsyncExitStack, ExitStack, aclosing
from typing import Any, Concatenate, ParamSpec, TypeVar

import httpx

from ._api import Api
from ._failover import Effect, Emit, Failover, Flow, Read, Send, Sleep
from ._gateways import Gateways
from ._pool import AsyncPool, Pool
from ._results import Generation

P = ParamSpec("P")
T = TypeVar("T")

# A machine that loses power closes no connection. With these, TCP notices within about 3 s, however slow the model is.
# Each system has some of them: TCP_KEEPALIVE is macOS's TCP_KEEPIDLE, and TCP_USER_TIMEOUT (ms) covers unacknowledged data.
TCP_OPTIONS = {"TCP_KEEPIDLE": 1, "TCP_KEEPALIVE": 1, "TCP_KEEPINTVL": 1, "TCP_KEEPCNT": 2, "TCP_USER_TIMEOUT": 3000}


class _Base:
    def __init__(
        self,
        urls: str | Sequence[str] = "http://localhost:8080",
        *,
        api_key: str | None = None,
        ca: str | os.PathLike[str] | ssl.SSLContext | None = None,
        timeout: float = 10.0,
        discover: bool = True,
    ) -> None:
        """Connects at the first request.

        `urls` are one or more gateways of one cluster. With `discover`, the others are learned from them. `ca` is a PEM
        file with the only authorities to trust, or a context of your own. `timeout` is in seconds, for all attempts.
        """
        self._gateways = Gateways([urls] if isinstance(urls, str) else urls, discover)
        if ca is not None and self._gateways.scheme != "https":
            raise ValueError("ca has no effect on plain HTTP: use https:// URLs")
        # Checked here, because httpx's error would quote the key.
        if api_key is not None and not re.fullmatch(r"[!-~]+", api_key):
            raise ValueError("api_key is empty, or has a space, a line break or a character outside ASCII: strip() it")
        headers = {"X-Api-Key": api_key} if api_key else {}
        self._api = Api(Failover(self._gateways, headers, time.monotonic), timeout)
        tcp = [(socket.IPPROTO_TCP, getattr(socket, name), value) for name, value in TCP_OPTIONS.items() if hasattr(socket, name)]
        if self._gateways.scheme == "http":
            # Never used, and reading the system's authorities is slow.
            ca = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._open(
            verify=ca if isinstance(ca, ssl.SSLContext) else ssl.create_default_context(cafile=ca),
            socket_options=[(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1), *tcp],
        )

    def _open(self, **options: Any) -> None:
        raise NotImplementedError

    @property
    def gateways(self) -> list[str]:
        """The URLs of the known gateways. The next request begins with the first."""
        return list(self._gateways.urls)


def _emit_result(flow: Flow[Any]) -> Flow[None]:
    yield Emit((yield from flow))


def _resume(flow: Flow[Any], outcome: object) -> Effect | None:
    """Gives a flow the outcome of its last effect. Returns the next one, or None at its end."""
    try:
        return flow.throw(outcome) if isinstance(outcome, httpx.RequestError) else flow.send(outcome)
    except StopIteration:
        return None


def _sync(method: Callable[Concatenate[Api, P], Flow[T]]) -> Callable[Concatenate[Client, P], T]:
    def call(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> T:
        results: list[T] = list(self._drive(_emit_result(method(self._api, *args, **kwargs))))
        return results[0]

    functools.update_wrapper(call, method)
    return call


def _sync_stream(
    method: Callable[Concatenate[Api, P], Flow[object]],
) -> Callable[Concatenate[Client, P], Generator[Generation, None, None]]:
    def call(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> Generator[Generation, None, None]:
        return self._drive(method(self._api, *args, **kwargs))

    functools.update_wrapper(call, method)
    return call


def _async(method: Callable[Concatenate[Api, P], Flow[T]]) -> Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, T]]:
    async def call(self: AsyncClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        async with aclosing(self._drive(_emit_result(method(self._api, *args, **kwargs)))) as values:
            results: list[T] = [value async for value in values]
        return results[0]

    functools.update_wrapper(call, method)
    return call


def _async_stream(
    method: Callable[Concatenate[Api, P], Flow[object]],
) -> Callable[Concatenate[AsyncClient, P], AsyncGenerator[Generation, None]]:
    def call(self: AsyncClient, /, *args: P.args, **kwargs: P.kwargs) -> AsyncGenerator[Generation, None]:
        return self._drive(method(self._api, *args, **kwargs))

    functools.update_wrapper(call, method)
    return call


class Client(_Base):
    """A client whose methods block. Threads and forked processes can share one."""

    list_models = _sync(Api.list_models)
    get_model = _sync(Api.get_model)
    predict = _sync(Api.predict)
    infer = _sync(Api.infer)
    embed = _sync(Api.embed)
    generate = _sync(Api.generate)
    generate_stream = _sync_stream(Api.generate_stream)
    submit_job = _sync(Api.submit_job)
    get_job = _sync(Api.get_job)
    wait_job = _sync(Api.wait_job)
    cancel_job = _sync(Api.cancel_job)
    list_jobs = _sync(Api.list_jobs)

    def close(self) -> None:
        """Closes the connections."""
        for transport in self._own_pool().transports:
            transport.close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _open(self, **options: Any) -> None:
        # Not httpx's client: its proxies from the environment, redirects and cookies have no place here.
        self._create = functools.partial(httpx.HTTPTransport, **options)
        self._pool = Pool(self._create, os.getpid())

    def _own_pool(self) -> Pool[httpx.HTTPTransport]:
        # On an inherited connection, forked processes would read each other's responses.
        if self._pool.owner != os.getpid():
            self._pool = Pool(self._create, os.getpid())
        return self._pool

    def _drive(self, flow: Flow[Any]) -> Generator[Any, None, None]:
        outcome: object = None
        with ExitStack() as responses:
            while effect := _resume(flow, outcome):
                outcome = None
                try:
                    match effect:
                        case Send(request):
                            responses.close()
                            transport = responses.enter_context(self._own_pool().lease())
                            outcome = response = transport.handle_request(request)
                            responses.callback(response.close)
                            body = response.iter_raw()
                        case Read():
                            outcome = next(body, b"")
                        case Sleep(seconds):
                            time.sleep(seconds)
                        case Emit(value):
                            yield value
                except httpx.RequestError as error:
                    outcome = error


class AsyncClient(_Base):
    """A client for asyncio. Tasks can share one, and cancelling a task cancels its request."""

    list_models = _async(Api.list_models)
    get_model = _async(Api.get_model)
    predict = _async(Api.predict)
    infer = _async(Api.infer)
    embed = _async(Api.embed)
    generate = _async(Api.generate)
    generate_stream = _async_stream(Api.generate_stream)
    submit_job = _async(Api.submit_job)
    get_job = _async(Api.get_job)
    wait_job = _async(Api.wait_job)
    cancel_job = _async(Api.cancel_job)
    list_jobs = _async(Api.list_jobs)

    async def aclose(self) -> None:
        """Closes the connections."""
        for transport in self._own_pool().transports:
            await transport.aclose()

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def _open(self, **options: Any) -> None:
        self._create = functools.partial(httpx.AsyncHTTPTransport, **options)
        self._pool = AsyncPool(self._create, None)

    def _own_pool(self) -> AsyncPool:
        # A connection works only in the event loop that opened it, and each `asyncio.run` has a new one.
        if self._pool.owner is not (loop := asyncio.get_running_loop()):
            self._pool = AsyncPool(self._create, loop)
        return self._pool

    async def _drive(self, flow: Flow[Any]) -> AsyncGenerator[Any, None]:
        outcome: object = None
        async with AsyncExitStack() as responses:
            while effect := _resume(flow, outcome):
                outcome = None
                try:
                    match effect:
                        case Send(request):
                            await responses.aclose()
                            lease = self._own_pool().lease_within(request.extensions["timeout"].get("pool"))
                            transport = await responses.enter_async_context(lease)
                            outcome = response = await transport.handle_async_request(request)
                            responses.push_async_callback(response.aclose)
                            body = response.aiter_raw()
                        case Read():
                            outcome = await anext(body, b"")
                        case Sleep(seconds):
                            await responses.aclose()
                            await asyncio.sleep(seconds)
                        case Emit(value):
                            yield value
                except httpx.RequestError as error:
                    outcome = error
                except ssl.SSLError as error:
                    # httpx wraps this in its sync transport only.
                    outcome = httpx.ReadError(str(error))
