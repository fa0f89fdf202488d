import time

import pytest

from weir import Client, Lineage
from weir.testing import EphemeralCluster


@pytest.fixture(scope="session")
def weir_cluster_options():
    return {"fuse": True}


@pytest.fixture
def sent(monkeypatch):
    """The method, route and options of each request from now on."""
    requests, send = [], Client.send

    def recorded(client, method, route, **options):
        requests.append((method, route, options))
        return send(client, method, route, **options)

    monkeypatch.setattr(Client, "send", recorded)
    return requests


@pytest.fixture(scope="session")
def volatile_cluster():
    """A cluster that takes no optional checkpoints, so wiping its workers always loses outputs.

    Its cache has 64 MiB.
    """
    worker = {"tiers": [{"medium": "SSD", "quotaBytes": 32 * 2**20}]}
    limits = {"recoveryTimeMaxMs": 3_600_000, "recoveryWaitMs": 3_600_000}
    with EphemeralCluster(
        settings={"master": {"checkpointBytesPerSecond": 1, **limits}, "worker": worker}
    ) as cluster:
        # The first checkpoint uses up a day of the rate limit.
        lineage = Lineage(cluster.client)
        job = lineage.run("head -c 86400 /dev/zero", outputs="/first", stdout=True)
        deadline = time.monotonic() + 120
        while lineage.graph().nodes[0].state != "persisted":
            assert time.monotonic() < deadline, "the output was never checkpointed"
            time.sleep(0.1)
        lineage.remove(job)
        yield cluster
