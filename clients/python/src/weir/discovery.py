"""Finds a cluster's gateways and credentials.

The order is: arguments, $WEIR_ENDPOINT, then the configuration file that the CLI would use.
A token from a configuration file is only ever sent to that file's own gateway.
"""

import json
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from weir.errors import WeirError
from weir.mount_table import weir_mounts


@dataclass(frozen=True)
class Settings:
    """Base URLs of gateways in order of preference, and the credentials for them."""

    endpoints: tuple[str, ...]
    token: str | None = field(repr=False)
    ca_file: str | None


def environment_with(
    *,
    endpoint: str | Sequence[str] | None = None,
    token: str | None = None,
    ca_file: str | os.PathLike[str] | None = None,
    config: str | os.PathLike[str] | None = None,
) -> dict[str, str]:
    """Returns the WEIR_ variables of this process, overridden by the arguments."""
    variables: dict[str, Any] = {
        name: value for name, value in os.environ.items() if name.startswith("WEIR_")
    }
    if config:
        variables.update(WEIR_CONFIG=config, WEIR_ENDPOINT=None)
    if endpoint:
        variables["WEIR_ENDPOINT"] = endpoint if isinstance(endpoint, str) else ",".join(endpoint)
    if token is not None:
        # An empty token must be refused, not replaced by the cluster owner's.
        variables["WEIR_TOKEN"] = token or " "
    if ca_file:
        variables["WEIR_SECURITY_CA_FILE"] = ca_file
    return {name: os.fspath(value) for name, value in variables.items() if value}


def discover(cwd: Path, environment: Mapping[str, str]) -> Settings:
    """Resolves the settings. Raises `WeirError` with "ConfigInvalid" or "Unavailable"."""
    try:
        return _discover(cwd, environment)
    except WeirError:
        raise
    except OSError as error:
        # Callers such as zarr would mistake a FileNotFoundError for a missing file in Weir.
        raise WeirError("ConfigInvalid", f"Cannot read Weir's configuration: {error}") from error


def _discover(cwd: Path, environment: Mapping[str, str]) -> Settings:
    urls = environment.get("WEIR_ENDPOINT")
    file = None if urls else _find_config(cwd, environment)
    config = _load(file) if file else {}
    security = config.get("security") or {}

    def path_of(variable: str, key: str) -> Path | None:
        path = environment.get(variable) or security.get(key)
        return cwd / path if path else None

    token = environment.get("WEIR_TOKEN") or environment.get("WEIR_SECURITY_TOKEN")
    token = token or security.get("token")
    token_file = path_of("WEIR_SECURITY_TOKEN_FILE", "tokenFile")
    if file:
        urls = _gateway_of(file, config.get("gateway") or {})
        if token_file is None and file.with_name("owner-token").exists():
            token_file = file.with_name("owner-token")
    if token is None and token_file:
        token = token_file.read_text()

    ca_file = path_of("WEIR_SECURITY_CA_FILE", "caFile")
    certs = path_of("WEIR_SECURITY_CERTS_DIR", "certsDir")
    if ca_file is None and certs and (certs / "ca.crt").exists():
        ca_file = certs / "ca.crt"
    endpoints = tuple(_checked(url.strip().rstrip("/")) for url in str(urls).split(","))
    return Settings(endpoints, token and token.strip(), str(ca_file) if ca_file else None)


def _checked(url: str) -> str:
    if url.startswith(("http://", "https://")):
        return url
    reason = 'expected a URL such as "https://weir.example.com:19999"'
    raise WeirError("ConfigInvalid", f'Cannot use the endpoint "{url}": {reason}')


def _gateway_of(file: Path, gateway: Mapping[str, Any]) -> str:
    state = next((parent for parent in file.parents[:2] if parent.name == ".weir"), None)
    # Any local user could listen on a stopped cluster's port and collect the token.
    if state and not _is_running(state):
        reason = f'the cluster in "{state.parent}" is stopped. Hint: weir start'
        raise WeirError("Unavailable", f"Cannot connect: {reason}")
    if gateway.get("publicUrl"):
        return str(gateway["publicUrl"])
    raise WeirError(
        "ConfigInvalid",
        f'Cannot find a gateway in "{file}". Hint: set gateway.publicUrl there, or WEIR_ENDPOINT '
        "(weir status shows the address)",
    )


def _find_config(cwd: Path, environment: Mapping[str, str]) -> Path:
    """Follows src/lib/config/find-config.ts."""
    if "WEIR_CONFIG" in environment:
        return cwd / environment["WEIR_CONFIG"]
    home = _home_of(cwd)
    state = home / ".weir"
    own, saved = home / "weir.yaml", state / "weir.yaml"
    running = [state / "ephemeral" / "weir.yaml", saved] if _is_running(state) else []
    others = [own, saved] if own.exists() and "masters" in _load(own) else [saved, own]
    for file in running + others:
        if file.exists():
            return file
    raise WeirError(
        "ConfigInvalid",
        f'Cannot find a cluster in "{home}". Hint: start one there (weir start), or set '
        "WEIR_ENDPOINT and WEIR_TOKEN",
    )


def _home_of(cwd: Path) -> Path:
    """Returns `cwd`, or the directory of the local cluster whose mount contains it."""
    for mount in weir_mounts():
        state = mount.directory.parent / ".weir"
        is_inside = mount.directory.name == "mnt" and cwd.is_relative_to(mount.directory)
        if is_inside and state.exists() and state.stat().st_uid == os.getuid():
            return state.parent
    return cwd


def _is_running(state: Path) -> bool:
    try:
        os.kill(json.loads((state / "run" / "supervisor.pid").read_text())["pid"], 0)
    except (FileNotFoundError, ProcessLookupError, ValueError):
        return False
    return True


def _load(file: Path) -> dict[str, Any]:
    try:
        config = yaml.safe_load(file.read_bytes()) or {}
    except yaml.YAMLError:
        config = None  # The parser's message quotes the file, which may hold secrets.
    if not isinstance(config, dict):
        raise WeirError("ConfigInvalid", f'Cannot read "{file}": expected a YAML mapping')
    return config
