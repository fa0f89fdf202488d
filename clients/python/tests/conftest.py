import pytest


@pytest.fixture(scope="session")
def weir_cluster_options():
    return {"fuse": True}
