"""Finds a cluster's gateways and credentials.

The order is: arguments, $WEIR_ENDPOINT, then the configuration file that the CLI would use.
A token from a configuration file is only ever sent to that file's own gateway.
"""

import hashlib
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
    #: PEM text from the file that `weir cert issue client` writes.
    ca: str | None = field(default=None, repr=False)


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
    access = config.get("access") or {}

    def path_of(variable: str, key: str) -> Path | None:
        path = environment.get(variable) or security.get(key)
        return cwd / path if path else None

    token = environment.get("WEIR_TOKEN") or environment.get("WEIR_SECURITY_TOKEN")
    token = token or security.get("token")
    token_file = path_of("WEIR_SECURITY_TOKEN_FILE", "tokenFile")
    if file:
        urls = ",".join(access.get("endpoints", [])) or _gateway_of(file, config)
        # Outside the private state directory, another user could have planted their own token.
        if token_file is None and _state_of(file) and file.with_name("owner-token").exists():
            token_file = file.with_name("owner-token")
    if token is None and token_file:
        token = _read_text(token_file)
    if token is None:
        token = access.get("token")

    ca_file = path_of("WEIR_SECURITY_CA_FILE", "caFile")
    certs = path_of("WEIR_SECURITY_CERTS_DIR", "certsDir")
    ca = None if ca_file else access.get("ca")
    if ca is None and ca_file is None and certs and (certs / "ca.crt").exists():
        ca_file = certs / "ca.crt"
    if token is None and file:
        name = environment.get("WEIR_CLUSTER_NAME") or config.get("clusterName", "weir")
        cluster_ca = file if ca else ca_file or (certs or Path("/etc/weir/certs")) / "ca.crt"
        token = _login_token(name, cluster_ca, str(urls))
    endpoints = tuple(_checked(url.strip().rstrip("/")) for url in str(urls).split(","))
    return Settings(endpoints, token and token.strip(), str(ca_file) if ca_file else None, ca)


def _login_token(cluster_name: str, ca_file: Path, gateway: str) -> str | None:
    """Returns the token from `weir login`, if any. Follows src/security/login-file.ts."""
    state = _xdg_directory("XDG_STATE_HOME", "~/.local/state")
    digest = hashlib.sha256(os.fsencode(ca_file.resolve())).hexdigest()[:16]
    file = Path(state, "weir", "logins", f"{cluster_name}-{digest}")
    # Any configuration file can name this CA file together with a gateway of its own.
    expected = Path(f"{file}.gateway")
    if not (os.access(file, os.R_OK) and expected.exists()):
        return None
    return _read_text(file) if _read_text(expected) == gateway else None


def _xdg_directory(variable: str, default: str) -> Path:
    given = os.getenv(variable, "")
    return Path(given if given.startswith("/") else os.path.expanduser(default))


def _checked(url: str) -> str:
    if url.startswith(("http://", "https://")):
        return url
    reason = 'expected a URL such as "https://weir.example.com:19999"'
    raise WeirError("ConfigInvalid", f'Cannot use the endpoint "{url}": {reason}')


def _state_of(file: Path) -> Path | None:
    """Returns the state directory if `weir start` generated the configuration file."""
    directory = file.parent.parent if file.parent.name == "ephemeral" else file.parent
    return directory if directory.name == ".weir" else None


def _gateway_of(file: Path, config: Mapping[str, Any]) -> str:
    gateway = config.get("gateway") or {}
    state = _state_of(file)
    # Any local user could listen on a stopped cluster's port and collect the token.
    if state and not _is_running(state):
        reason = f'the cluster in "{state.parent}" is stopped. Hint: weir start'
        raise WeirError("Unavailable", f"Cannot connect: {reason}")
    if gateway.get("publicUrl"):
        return str(gateway["publicUrl"])
    hint = "use a file that weir cert issue client wrote while a gateway was running"
    raise WeirError("ConfigInvalid", f'Cannot find a gateway in "{file}". Hint: {hint}')


def _find_config(cwd: Path, environment: Mapping[str, str]) -> Path:
    """Follows src/lib/config/find-config.ts."""
    if "WEIR_CONFIG" in environment:
        return cwd / environment["WEIR_CONFIG"]
    # A job's directory may be below that of a local cluster, whose owner token it must not get.
    if "WEIR_JOB_FILES" in environment:
        reason = "a job has no credentials. Hint: use weir:// paths of its inputs and outputs"
        raise WeirError("ConfigInvalid", f"Cannot connect to the cluster: {reason}")
    home = _home_of(cwd)
    file = home and _config_in(home)
    if file:
        return file
    file = _xdg_directory("XDG_CONFIG_HOME", "~/.config") / "weir" / "weir.yaml"
    if os.path.exists(file) and _exists_trusted(file):
        return file
    raise WeirError(
        "ConfigInvalid",
        f'Cannot find a cluster from "{cwd}". Hint: start one there (weir start), save your '
        "administrator's file as ~/.config/weir/weir.yaml, or set WEIR_ENDPOINT and WEIR_TOKEN",
    )


def _config_in(home: Path) -> Path | None:
    state = home / ".weir"
    own = home / "weir.yaml" if _exists_trusted(home / "weir.yaml") else None
    if not _exists_trusted(state):
        return own
    saved = state / "weir.yaml"
    running = [state / "ephemeral" / "weir.yaml", saved] if _is_running(state) else []
    stopped = [] if own and "masters" in _load(own) else [saved]
    return next((file for file in running + stopped if file.exists()), own)


def _home_of(cwd: Path) -> Path | None:
    """Returns the nearest directory with .weir or weir.yaml, without accessing a Weir mount."""
    for mount in weir_mounts(any_owner=True):
        if cwd.is_relative_to(mount.directory):
            home = mount.directory.parent
            return home if mount.directory.name == "mnt" and _exists_trusted(home) else None
    for home in (cwd, *cwd.parents):
        is_home = any(os.path.lexists(home / name) for name in (".weir", "weir.yaml"))
        # The directory's owner could swap its entries.
        if is_home and _exists_trusted(home):
            return home
        if os.path.ismount(home):
            break
    return None


def _exists_trusted(path: Path) -> bool:
    """Returns whether `path` exists. Raises unless this user, root or sudo's caller owns it."""
    try:
        owner = path.lstat().st_uid
    except FileNotFoundError:
        return False
    if owner == 0 or str(owner) == (str(os.geteuid()) if os.geteuid() else os.getenv("SUDO_UID")):
        return True
    raise WeirError(
        "ConfigInvalid",
        f'Cannot use "{path}": it belongs to another user (uid {owner}). '
        "Hint: run as its owner, or ask them for WEIR_ENDPOINT and WEIR_TOKEN",
    )


def _is_running(state: Path) -> bool:
    try:
        os.kill(json.loads((state / "run" / "supervisor.pid").read_text())["pid"], 0)
    except FileNotFoundError, ProcessLookupError, ValueError:
        return False
    return True


def _load(file: Path) -> dict[str, Any]:
    place = ""
    try:
        # Keeps all values as text: a token 007 is no number, and the name "no" is no boolean.
        config = yaml.load(_read_text(file), yaml.BaseLoader) or {}
    except yaml.YAMLError as error:
        config = None  # The parser's message quotes the file, which may hold secrets.
        if isinstance(error, yaml.MarkedYAMLError) and error.problem_mark:
            place = f" at line {error.problem_mark.line + 1}"
    if not isinstance(config, dict):
        raise WeirError("ConfigInvalid", f'Cannot read "{file}"{place}: expected a YAML mapping')
    for name in ("security", "access", "gateway"):
        if not isinstance(config.get(name) or {}, dict):
            raise WeirError("ConfigInvalid", f'Cannot read "{file}": expected keys below "{name}"')
    return config


def _read_text(file: Path) -> str:
    """Follows src/lib/user-text.ts."""
    try:
        return file.read_text(encoding="utf-8-sig")
    except UnicodeDecodeError:
        # The error holds the file's bytes, which may be secret.
        reason = "it is not UTF-8 text; save it in that encoding"
        raise WeirError("ConfigInvalid", f'Cannot read "{file}": {reason}') from None
