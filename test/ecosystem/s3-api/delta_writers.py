"""Appends to one Delta table from several processes, through the endpoints in the arguments."""

import multiprocessing
import sys

from arro3.core import Array, DataType, Table
from deltalake import CommitProperties, DeltaTable, QueryBuilder, write_deltalake

TABLE = "s3://lake/contended"
WRITERS = 4
ROUNDS = 5
COMMITS = WRITERS * ROUNDS


def append(table, value):
    rows = Table({"id": Array([value], DataType.int64())})
    retries = CommitProperties(max_commit_retries=COMMITS)
    write_deltalake(table, rows, mode="append", commit_properties=retries)


def write(writer, endpoint, barrier):
    for value in range(writer + 1, COMMITS + 1, WRITERS):
        table = DeltaTable(TABLE, storage_options={"AWS_ENDPOINT_URL": endpoint})
        # Start together, so that the writers compete for the same log entry.
        barrier.wait(timeout=120)
        append(table, value)


def check_rows():
    query = QueryBuilder().register("t", DeltaTable(TABLE)).execute("SELECT id FROM t ORDER BY id")
    ids = query.read_all()["id"].to_pylist()
    assert ids == list(range(COMMITS + 1)), ids


def main(endpoints):
    append(TABLE, 0)
    context = multiprocessing.get_context("spawn")
    barrier = context.Barrier(WRITERS)
    writers = [
        context.Process(target=write, args=(writer, endpoints[writer % len(endpoints)], barrier))
        for writer in range(WRITERS)
    ]
    for process in writers:
        process.start()
    for process in writers:
        process.join()
    assert not any(process.exitcode for process in writers)
    table = DeltaTable(TABLE)
    assert table.version() == COMMITS
    check_rows()

    table.optimize.compact()
    table.create_checkpoint()
    removed = table.vacuum(retention_hours=0, dry_run=False, enforce_retention_duration=False)
    assert len(removed) == COMMITS + 1, removed
    check_rows()


if __name__ == "__main__":
    main(sys.argv[1:])
