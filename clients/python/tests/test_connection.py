import json
import os
import pickle
import socket
import subprocess
import sys
import threading
from contextlib import contextmanager
from select import select
from socketserver import BaseRequestHandler, TCPServer

import pytest

from weir import Client, WeirError, WeirFileSystem

NOWHERE = "http://127.0.0.1:1"


@pytest.fixture
def no_variables(weir_cluster, monkeypatch):
    for name in weir_cluster.environment:
        monkeypatch.delenv(name)


@contextmanager
def gateway(cluster, **variables):
    options = {"stdout": subprocess.PIPE, "env": {"PATH": os.environ["PATH"], **variables}}
    with cluster.spawn("gateway", "--port=0", "--s3-port=0", **options) as process:
        try:
            ready = next(line for line in process.stdout if line.startswith("READY "))
            yield json.loads(ready.removeprefix("READY "))["url"]
        finally:
            process.kill()


@pytest.fixture
def cutting_proxy(weir_cluster):
    """Forwards each request, and disconnects before the end of the response."""

    class Handler(BaseRequestHandler):
        def handle(self):
            port = int(weir_cluster.endpoint.rpartition(":")[2])
            with socket.create_connection(("127.0.0.1", port)) as upstream:
                while upstream not in select([self.request, upstream], [], [])[0]:
                    upstream.sendall(self.request.recv(2**16))
                self.request.sendall(upstream.recv(2**16)[:-1])

    with TCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_address[1]}"
        server.shutdown()


@pytest.mark.parametrize("directory", [".", "mnt"])
def test_fsspec_finds_the_package_and_a_local_cluster(weir_cluster, no_variables, directory):
    program = "import fsspec; assert fsspec.filesystem('weir').isdir('/')"
    subprocess.run([sys.executable, "-c", program], cwd=weir_cluster.home / directory, check=True)


def test_uses_the_configuration_issued_for_clients(weir_cluster, tmp_path):
    weir_cluster.cli("cert", "issue", "client", "--out", str(tmp_path))
    assert WeirFileSystem(config=tmp_path / "weir.yaml").isdir("/")


def test_keeps_the_owners_token_to_itself(weir_cluster, no_variables, monkeypatch):
    monkeypatch.chdir(weir_cluster.home)
    client = Client()
    assert client.settings.token == weir_cluster.token
    assert weir_cluster.token.encode() not in pickle.dumps([client, WeirFileSystem()])
    assert Client(NOWHERE).settings.token is None
    assert not Client(token="").settings.token


def test_explains_a_missing_or_stopped_cluster(no_variables, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(WeirError, match="WEIR_ENDPOINT"):
        WeirFileSystem().exists("/")
    with pytest.raises(WeirError, match="none.yaml"):
        WeirFileSystem(config="none.yaml").exists("/")
    (tmp_path / ".weir").mkdir()
    (tmp_path / ".weir" / "weir.yaml").write_text(f"gateway: {{publicUrl: '{NOWHERE}'}}")
    with pytest.raises(ConnectionError, match="stopped"):
        WeirFileSystem().exists("/")


@pytest.mark.parametrize("below", ["notebooks/2026", "mnt"])
def test_finds_the_cluster_from_a_subdirectory(weir_cluster, no_variables, monkeypatch, below):
    (weir_cluster.home / below).mkdir(parents=True, exist_ok=True)
    monkeypatch.chdir(weir_cluster.home / below)
    assert Client().settings.token == weir_cluster.token


def test_picks_up_a_renewed_token_file(weir_cluster, no_variables, tmp_path, monkeypatch):
    monkeypatch.setenv("WEIR_SECURITY_TOKEN_FILE", str(tmp_path / "token"))
    (tmp_path / "token").write_text("expired")
    fs = WeirFileSystem(weir_cluster.endpoint)
    with pytest.raises(PermissionError):
        fs.exists("/")
    (tmp_path / "token").write_text(weir_cluster.token)
    assert fs.exists("/")


@pytest.mark.parametrize("method", ["exists", "isfile", "isdir", "find", "glob", "cat"])
def test_an_outage_does_not_look_like_missing_data(method):
    with pytest.raises(ConnectionError):
        getattr(WeirFileSystem(NOWHERE, retry_timeout=0), method)("/data/*")


def test_open_files_survive_a_killed_gateway(weir_cluster, weir_path):
    with gateway(weir_cluster) as url:
        fs = WeirFileSystem([url, weir_cluster.endpoint])
        fs.pipe(f"{weir_path}/a", b"abcd")
        source = fs.open(f"{weir_path}/a", cache_type="none")
        target = fs.open(f"{weir_path}/b", "wb")
        target.write(source.read(2))
    with source, target:
        target.write(source.read())
    assert fs.cat(f"{weir_path}/b") == b"abcd"


def test_repeats_only_requests_that_are_safe_to_repeat(weir_cluster, weir_path, cutting_proxy):
    def after(first):
        return WeirFileSystem([first, weir_cluster.endpoint], mount=False, skip_instance_cache=True)

    path = f"{weir_path}/log"
    after(cutting_proxy).write_text(path, "a")
    with after(NOWHERE).open(path, "ab") as file:
        file.write(b"b")
    fs = after(cutting_proxy)
    with pytest.raises(ConnectionError) as caught:
        fs.client.send("POST", "/files/append", params={"path": path}, body=b"c")
    assert caught.value.outcome == "unknown"
    assert after(cutting_proxy).cat(path) == b"abc"
    assert after(cutting_proxy).cat([path]) == {path: b"abc"}


def test_verifies_the_gateways_certificate(weir_cluster, tmp_path):
    weir_cluster.cli("cert", "issue", "gateway", "--host=127.0.0.1", f"--out={tmp_path}")
    pem = str(tmp_path / "gateway.pem")
    with gateway(weir_cluster, WEIR_GATEWAY_CERT_FILE=pem, WEIR_GATEWAY_KEY_FILE=pem) as url:
        assert WeirFileSystem(url, ca_file=tmp_path / "ca.crt").isdir("/")
        with pytest.raises(WeirError, match="WEIR_SECURITY_CA_FILE"):
            WeirFileSystem(url).isdir("/")
