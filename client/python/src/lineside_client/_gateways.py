"""The known gateways, in the order in which they are tried. One that fails goes to the end."""

import ipaddress
import math
import threading
from collections.abc import Collection, Iterable, Sequence
from typing import Any
from urllib.parse import urlsplit

# How often the gateways are listed again, and how soon after a failure.
DISCOVERY_INTERVAL_S = 30.0
DISCOVERY_RETRY_S = 1.0


class Gateways:
    """Shared by all requests of a client, also across threads."""

    def __init__(self, urls: Sequence[str], discover: bool) -> None:
        self.seeds = list(dict.fromkeys(_checked(url) for url in urls))
        schemes = {urlsplit(url).scheme for url in self.seeds}
        if len(schemes) != 1:
            raise ValueError("give at least one URL, and either https:// for all or http:// for all")
        self.scheme = schemes.pop()
        self.urls = list(self.seeds)
        self._next_discovery = -math.inf if discover else math.inf
        self._lock = threading.Lock()

    def first(self, without: Collection[str] = ()) -> str | None:
        return next((url for url in self.urls if url not in without), None)

    def demote(self, url: str) -> None:
        with self._lock:
            self.urls = sorted(self.urls, key=lambda other: other == url)

    def claim_discovery(self, now: float) -> bool:
        """Whether the caller is to list the gateways now. Concurrent requests go on without."""
        with self._lock:
            is_due = now >= self._next_discovery
            if is_due:
                self._next_discovery = now + DISCOVERY_RETRY_S
            return is_due

    def stop_discovery(self) -> None:
        self._next_discovery = math.inf

    def learn(self, source: str, addresses: Iterable[str], now: float) -> None:
        """Replaces the learned gateways with the addresses that `source` gave."""
        # The scheme is never the list's choice: after HTTPS, neither a key nor an image travels in plain text.
        learned = [_checked(f"{self.scheme}://{address}") for address in addresses]
        # Another machine's loopback address would be some unrelated program here.
        wanted = [*self.seeds, source, *(url for url in learned if _is_local(source) or not _is_local(url))]
        with self._lock:
            self.urls = list(dict.fromkeys([*(url for url in self.urls if url in wanted), *wanted]))
            self._next_discovery = now + DISCOVERY_INTERVAL_S


def addresses_of(members: list[Any]) -> list[str]:
    """The addresses of the running gateways in a member list."""
    running = (row.get("member") or {} for row in members if row["state"] in ("alive", "suspect"))
    return [member["http"] for member in running if member.get("http")]


def _checked(url: str) -> str:
    parts = urlsplit(url)
    if "@" in parts.netloc:
        raise ValueError("a gateway's URL takes no user or password: use api_key")
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.port == 0 or parts.query or parts.fragment:
        raise ValueError(f"{url!r} is not a gateway's URL: write it like http://10.0.0.7:8080")
    return parts.geturl().rstrip("/")


def _is_local(url: str) -> bool:
    host = urlsplit(url).hostname or ""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host == "localhost"
    return address.is_loopback or address.is_unspecified
