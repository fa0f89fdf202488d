"""Fixtures that pytest loads automatically once this package is installed."""

from collections.abc import Iterator
from typing import Any
from uuid import uuid4

import pytest

from weir.filesystem import WeirFileSystem
from weir.testing import EphemeralCluster


@pytest.fixture(scope="session")
def weir_cluster_options() -> dict[str, Any]:
    """Arguments of `EphemeralCluster`. Override this fixture in conftest.py to change them."""
    return {}


@pytest.fixture(scope="session")
def weir_cluster(weir_cluster_options: dict[str, Any]) -> Iterator[EphemeralCluster]:
    """A temporary cluster. `weir://` paths refer to it for the rest of the session."""
    with EphemeralCluster(**weir_cluster_options) as cluster, pytest.MonkeyPatch.context() as patch:
        for name, value in cluster.environment.items():
            patch.setenv(name, value)
        yield cluster


@pytest.fixture
def weir_path(weir_cluster: EphemeralCluster) -> str:
    """A new empty directory in the temporary cluster, such as "/test-1f0c9a7b42de"."""
    path = f"/test-{uuid4().hex[:12]}"
    weir_cluster.client.request("POST", "/files/mkdir", json={"path": path})
    return path


@pytest.fixture
def weir_fs(weir_cluster: EphemeralCluster) -> WeirFileSystem:
    """The file system of the temporary cluster."""
    return WeirFileSystem(weir_cluster.endpoint, weir_cluster.token)
