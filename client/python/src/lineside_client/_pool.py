"""Lends each attempt an httpx transport of its own, and keeps it with its connections for the next.

One shared transport does not scale: httpx offers each free connection to every waiting request, and all but one start over.
A thousand tasks then block the event loop for minutes.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Generic, TypeVar

import httpx

T = TypeVar("T")

# Further tasks wait in order of arrival. Threads are their own limit.
IN_FLIGHT_MAX = 100


class Pool(Generic[T]):
    """The transports of one process or event loop, which is their `owner`."""

    def __init__(self, create: Callable[[], T], owner: object) -> None:
        self.owner = owner
        self.transports: list[T] = []
        self._create = create
        self._idle: list[T] = []

    @contextmanager
    def lease(self) -> Iterator[T]:
        try:
            transport = self._idle.pop()
        except IndexError:
            transport = self._create()
            self.transports.append(transport)
        try:
            yield transport
        finally:
            self._idle.append(transport)


class AsyncPool(Pool[httpx.AsyncHTTPTransport]):
    def __init__(self, create: Callable[[], httpx.AsyncHTTPTransport], owner: object) -> None:
        super().__init__(create, owner)
        self._permits = asyncio.Semaphore(IN_FLIGHT_MAX)

    @asynccontextmanager
    async def lease_within(self, timeout: float) -> AsyncIterator[httpx.AsyncHTTPTransport]:
        try:
            # Before Python 3.12, a timeout costs a task, and can swallow a cancellation.
            await asyncio.wait_for(self._permits.acquire(), timeout if self._permits.locked() else None)
        except asyncio.TimeoutError:
            raise httpx.PoolTimeout("") from None
        try:
            with self.lease() as transport:
                yield transport
        finally:
            self._permits.release()
