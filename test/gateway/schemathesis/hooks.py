"""Points generated requests at things that exist, so that they get beyond "not found"."""

import atexit
import collections
import itertools
import os
import random

import requests
import schemathesis

UFS = "file://" + os.environ["WEIR_UFS"]
PATHS = ["/dir", "/dir/file", "/dir/file", "/dir/output", "/dir/new", "/union/file"]
URIS = [f"{UFS}/spare", f"{UFS}/missing", "file:///etc", "s3://", "http://["]
JOB = {"argv": ["/usr/bin/echo", "hello"], "captureStdout": True}
chance = random.Random(0)
serial = itertools.count()
statuses = collections.defaultdict(collections.Counter)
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
        call(
            "PUT", "/migration-policies/cool", json={"path": "/union", "from": "hot", "to": "cold"}
        ),
        call("POST", "/data-jobs", json={"kind": "load", "path": "/dir"}),
    ]


for created in create_fixtures():
    assert created.ok, created.text
PROCESSES = [each["id"] for each in call("GET", "/processes").json()["processes"]]


@atexit.register
def report_unreached():
    for operation, counts in sorted(statuses.items()):
        if min(counts) >= 300:
            print(f"Never succeeded: {operation} {dict(counts)}")


def known_ids(route):
    if "/processes/" in route:
        return PROCESSES
    if "/lineage/jobs/" in route:
        job = {**JOB, "outputs": [f"/output-{next(serial)}"]}
        return [str(call("POST", "/lineage/jobs", json=job).json()["id"])]
    if "/data-jobs/" in route:
        return [job["id"] for job in call("GET", "/data-jobs").json()["jobs"]]
    return [1, 2]


@schemathesis.hook
def before_call(context, case, kwargs):
    """Points half of the requests at the fixtures."""
    # Retrying a failing job 100 times takes minutes, for which a later request may rightly wait.
    if isinstance(case.body, dict) and case.body.get("maxAttempts") in range(3, 101):
        case.body["maxAttempts"] = 2
    # A wait for the cache rightly lasts until its timeout.
    if case.path.endswith("/files/cached") and isinstance(case.query, dict):
        timeout = str(case.query.get("timeoutMs", 45_000))
        if timeout.isdecimal() and len(timeout) < 9 and 100 < int(timeout) <= 86_400_000:
            case.query["timeoutMs"] = 100
    if chance.random() < 0.5:
        return
    if case.path.endswith("/notifications/s3") and isinstance(case.body, dict):
        case.body["Records"] = []
    is_rename = case.path.endswith("/rename")
    paths = PATHS
    if case.path.endswith(("/mounts", "/mkdir")) and case.method == "POST":
        paths = [f"/new-{next(serial)}"]
    elif case.path.endswith(("/mounts", "/migration-policies/{name}")):
        paths = ["/union"]
    known = {
        "path": paths,
        "from": PATHS if is_rename else ["hot"],
        "to": ["/dir/file", f"/new-{next(serial)}"] if is_rename else ["cold"],
        "uri": URIS,
        "name": ["cool"],
        "id": known_ids(case.path),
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
    statuses[case.operation.label][response.status_code] += 1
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
