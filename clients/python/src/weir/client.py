"""The REST transport: connection pooling, retries and failover between gateways.

1. A request that may have taken effect is repeated only if it is idempotent.
2. A forked child never uses its parent's connections.
"""

import os
import ssl
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import count
from json import dumps
from pathlib import Path
from typing import IO, Any
from urllib.parse import urlencode

import urllib3
from urllib3 import BaseHTTPResponse as Response

from weir.discovery import Settings, discover, environment_with
from weir.errors import WeirError

_CONNECT_TIMEOUT_S = 5
_RETRIED_STATUSES = (429, 502, 503, 504)


class Client:
    """A client of the REST API. It connects on first use, and is thread-safe and fork-safe.

    A pickled client contains only the arguments given here. The receiving process finds the rest
    in its own environment, so it uses its own gateway and token.

    Args:
        endpoint: Gateway URLs in order of preference, as a list or separated by commas.
            Default: $WEIR_ENDPOINT, or the gateways in the configuration file.
        token: Default: $WEIR_TOKEN, the configuration's token, a local cluster's owner token, or
            that of `weir login`.
        ca_file: CA certificates to trust besides the system's. Default: the configuration's.
        config: The configuration file. Default: the one that the CLI would use.
        timeout: Seconds for which a gateway may be silent during a request.
        retry_timeout: Seconds to keep trying after the first failure to reach the cluster.
    """

    def __init__(
        self,
        endpoint: str | Sequence[str] | None = None,
        token: str | None = None,
        *,
        ca_file: str | os.PathLike[str] | None = None,
        config: str | os.PathLike[str] | None = None,
        timeout: float = 300,
        retry_timeout: float = 30,
    ) -> None:
        self.timeout = timeout
        self.retry_timeout = retry_timeout
        self._arguments: dict[str, Any] = dict(
            endpoint=endpoint, token=token, ca_file=ca_file, config=config
        )
        self._discover = partial(discover, Path.cwd(), environment_with(**self._arguments))
        self._gateways: _Gateways | None = None

    def __reduce__(self) -> tuple[Any, ...]:
        timeouts: dict[str, Any] = {"timeout": self.timeout, "retry_timeout": self.retry_timeout}
        return partial(Client, **self._arguments, **timeouts), ()

    @property
    def settings(self) -> Settings:
        """The gateways and credentials in use."""
        return self._connect().settings

    @property
    def endpoint(self) -> str:
        """The URL of the gateway that gets the next request."""
        gateways = self._connect()
        return gateways.settings.endpoints[gateways.current]

    def request(
        self,
        method: str,
        route: str,
        *,
        params: Mapping[str, object] | None = None,
        json: object = None,
        idempotent: bool = False,
    ) -> Any:
        """Calls a route such as "/files/stat" and returns its JSON response, or None.

        Query parameters that are None are omitted. GET requests, and others that are marked
        `idempotent`, are retried even if their outcome is unknown. Raises `WeirError`.
        """
        body = None if json is None else dumps(json).encode()
        headers = {} if json is None else {"Content-Type": "application/json"}
        response = self.send(
            method, route, params=params, headers=headers, body=body, idempotent=idempotent
        )
        return response.json() if response.data else None

    def send(
        self,
        method: str,
        route: str,
        *,
        params: Mapping[str, object] | None = None,
        headers: Mapping[str, str] | None = None,
        body: bytes | IO[bytes] | None = None,
        idempotent: bool = False,
        accept: Sequence[int] = (),
        receive: Callable[[Response], None] | None = None,
    ) -> Response:
        """Like `request`, but with raw bodies. A file is sent from its start.

        Returns the complete response if its status is 2xx or in `accept`. If `receive` is given,
        it reads the body of a 2xx response as a stream, and is called again after a retry.
        """
        target = f"/api/v1/{route.lstrip('/')}{_query(params or {})}"
        idempotent = idempotent or method in ("GET", "HEAD")
        deadline = None
        may_have_applied = False
        gateways = self._connect()
        for attempt in count(1):
            index = gateways.current
            try:
                response = gateways.send(index, method, target, headers or {}, body, receive)
                if response.status < 300 or response.status in accept:
                    return response
                error = _error_of(response, gateways.settings.endpoints[index])
                # The token file may have been renewed.
                is_transient = response.status in _RETRIED_STATUSES or (
                    response.status == 401 and self._discover() != gateways.settings
                )
            except WeirError as failure:
                error, is_transient = failure, failure.code != "ConfigInvalid"
            may_have_applied |= error.outcome == "unknown"
            if not is_transient:
                break
            gateways.current = (index + 1) % len(gateways.pools)
            if may_have_applied and not idempotent:
                break
            deadline = deadline or time.monotonic() + self.retry_timeout
            if attempt % len(gateways.pools) == 0:
                if time.monotonic() >= deadline:
                    break
                time.sleep(min(0.05 * attempt, 1))
            gateways = self._connect(refresh=True)
        if may_have_applied:
            error.outcome = "unknown"
        raise error

    def _connect(self, *, refresh: bool = False) -> _Gateways:
        # There is no lock, which a fork could copy while it is held. A race wastes one pool.
        gateways = self._gateways
        if (
            gateways is None
            or gateways.pid != os.getpid()
            or (refresh and self._discover() != gateways.settings)
        ):
            settings = self._discover()
            pools = [_pool(url, settings, self.timeout) for url in settings.endpoints]
            if gateways and gateways.pid != os.getpid():
                _inherited.append(gateways)
            gateways = self._gateways = _Gateways(settings, pools, os.getpid())
        return gateways


@dataclass
class _Gateways:
    """One process's connections. `current` indexes the gateway to try first."""

    settings: Settings
    pools: list[urllib3.HTTPConnectionPool]
    pid: int
    current: int = 0

    def send(
        self,
        index: int,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: bytes | IO[bytes] | None,
        receive: Callable[[Response], None] | None,
    ) -> Response:
        endpoint = self.settings.endpoints[index]
        headers = dict(headers)
        if self.settings.token:
            headers["Authorization"] = f"Bearer {self.settings.token}"
        if body is not None and not isinstance(body, bytes):
            body.seek(0)
        prefix = "".join(f"/{name}" for name in endpoint.split("/")[3:])
        try:
            response = self.pools[index].urlopen(
                method, prefix + target, body, headers, redirect=False, preload_content=not receive
            )
            if receive:
                # Reaching the end returns the connection to the pool. Otherwise it is closed.
                with response:
                    if response.status < 300:
                        receive(response)
                    response.read(cache_content=True)
            return response
        except urllib3.exceptions.HTTPError as error:
            raise _transport_error(error, endpoint) from error


# A parent's pools are never finalized: that takes a lock which may have been held during the fork.
_inherited: list[_Gateways] = []


def _pool(url: str, settings: Settings, timeout: float) -> urllib3.HTTPConnectionPool:
    ca_file = settings.ca_file
    options: dict[str, Any] = {"maxsize": 64, "blocksize": 2**20, "retries": False}
    options["timeout"] = urllib3.Timeout(connect=timeout, read=timeout)
    try:
        if url.startswith("https:"):
            context = options["ssl_context"] = ssl.create_default_context()
            if ca_file or settings.ca:
                context.load_verify_locations(ca_file, cadata=settings.ca)
        pool = urllib3.connection_from_url(url, **options)
    except (OSError, ValueError) as error:
        ca = f' with the CA file "{ca_file}"' if ca_file else ""
        raise WeirError("ConfigInvalid", f'Cannot use "{url}"{ca}: {error}') from error

    # urllib3 applies its connect timeout to sending too, but an upload may have to wait for space.
    class Connection(pool.ConnectionCls):  # type: ignore[name-defined, misc]
        def connect(self) -> None:
            self.timeout = min(timeout, _CONNECT_TIMEOUT_S)
            super().connect()
            self.timeout = timeout
            self.sock.settimeout(timeout)

    pool.ConnectionCls = Connection
    return pool


def _query(params: Mapping[str, object]) -> str:
    values = {
        name: str(value).lower() if isinstance(value, bool) else value
        for name, value in params.items()
        if value is not None
    }
    return f"?{urlencode(values, doseq=True, errors='surrogateescape')}" if values else ""


def _transport_error(error: urllib3.exceptions.HTTPError, endpoint: str) -> WeirError:
    message = f'Cannot reach the gateway "{endpoint}": {error.__cause__ or error}'
    if any(isinstance(cause, ssl.SSLCertVerificationError) for cause in error.args):
        hint = "ask for a new weir.yaml, or set WEIR_SECURITY_CA_FILE to the cluster's ca.crt"
        return WeirError("ConfigInvalid", f"{message}. Hint: {hint}")
    if isinstance(error, urllib3.exceptions.ConnectTimeoutError):
        return WeirError("Unavailable", message)
    is_timeout = isinstance(error, urllib3.exceptions.TimeoutError)
    return WeirError("DeadlineExceeded" if is_timeout else "Unavailable", message, "unknown")


def _error_of(response: Response, endpoint: str) -> WeirError:
    try:
        problem = response.json()
        error = WeirError(problem["code"], problem["detail"], problem["outcome"])
    except ValueError, KeyError, TypeError:
        # A proxy's 404 does not mean that a file is missing.
        code = "Unavailable" if response.status in _RETRIED_STATUSES else "ProtocolError"
        reason = f"it answered {response.status} {response.reason}"
        return WeirError(code, f'Cannot use the gateway "{endpoint}": {reason}', "unknown")
    if error.code == "Unauthenticated":
        error.add_note("Ask for a new weir.yaml (weir cert issue client), or set WEIR_TOKEN.")
        error.add_note("For a local cluster, weir dashboard renews the token.")
        error.add_note("With single sign-on, run weir login.")
    return error
