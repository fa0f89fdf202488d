"""Points generated requests at things that exist, so that they get beyond "not found"."""

import itertools
import os
import random

import requests
import schemathesis

UFS = "file://" + os.environ["WEIR_UFS"]
PATHS = ["/dir", "/dir/file", "/dir/file", "/dir/output", "/dir/new", "/union"]
URIS = [f"{UFS}/spare", f"{UFS}/missing", "file:///etc", "s3://", "http://["]
JOB = {"argv": ["/usr/bin/echo", "hello"], "captureStdout": True}
chance = random.Random(0)
serial = itertools.count()
session = requests.Session()
session.headers["Authorization"] = "Bearer " + os.environ["WEIR_TOKEN"]


def call(method, route, **options):
    return session.request(method, f"{os.environ['WEIR_URL']}/api/v1{route}", timeout=60, **options)


def create_fixtures():
    """Creates whichever fixtures are missing. Returns the responses."""
    layers = [{"name": name, "uri": f"{UFS}/{name}"} for name in ("hot", "cold")]
    return [
        call("PUT", "/files/content?path=/dir/file&parents=true", data=b"content"),
        call("POST", "/lineage/jobs", json={**JOB, "outputs": ["/dir/output"]}),
        call("POST", "/mounts", json={"path": "/union", "layers": layers, "writeLayer": "hot"}),
        call("PUT", "/data-policies/cool", json={"path": "/union", "from": "hot", "to": "cold"}),
        call("POST", "/data-jobs", json={"kind": "load", "path": "/dir"}),
    ]


for created in create_fixtures():
    assert created.ok, created.text
PROCESSES = [each["id"] for each in call("GET", "/processes").json()["processes"]]


@schemathesis.hook
def before_call(context, case, kwargs):
    """Leaves half of the requests as generated."""
    if chance.random() < 0.5:
        return
    is_rename = case.path.endswith("/rename")
    known = {
        "path": PATHS,
        "from": PATHS if is_rename else ["hot"],
        "to": PATHS if is_rename else ["cold"],
        "uri": URIS,
        "name": ["cool"],
        "id": PROCESSES if "/processes/" in case.path else [1, 2],
        "argv": [JOB["argv"]],
        "inputs": [["/dir/file"]],
        "outputs": [[f"/output-{next(serial)}"]],
        "token": [os.environ["WEIR_TOKEN"]],
    }
    for fields in (case.path_parameters, case.query, case.body):
        for key, values in known.items():
            if isinstance(fields, dict) and key in fields:
                fields[key] = chance.choice(values)


@schemathesis.hook
def after_call(context, case, response):
    """Undoes changes, such as draining all workers, after which a cluster must refuse writes."""
    if response.status_code >= 300:
        return
    route = response.request.path_url.removeprefix("/api/v1")
    operation = case.operation.definition.raw.get("operationId")
    if operation in ("drainWorker", "updatePolicy"):
        call("DELETE", route).raise_for_status()
    elif operation == "addMount":
        call("DELETE", "/mounts", params={"path": response.json()["path"], "force": True})
    elif operation == "updateMount":
        call("PATCH", route, json={"readOnly": False})
    elif case.method == "DELETE" or case.path.endswith("/rename"):
        create_fixtures()
