"""A shared database: `make`, `write WHO` (loops, printing commits) or `check` (prints contents)."""

import os
import sqlite3
import sys

database = sqlite3.connect("database", timeout=100, isolation_level=None)
database.execute("pragma synchronous = full")
if sys.argv[1] == "make":
    assert database.execute("pragma journal_mode = wal").fetchone() == ("wal",)
    database.execute(
        "create table written (who integer, count integer, data blob, primary key (who, count))"
    )
    database.execute("create table total (count integer)")
    database.execute("insert into total values (0)")
elif sys.argv[1] == "write":
    who = int(sys.argv[2])
    (count,) = database.execute("select count(*) from written where who = ?", (who,)).fetchone()
    # Flush the shared memory occasionally, as the kernel would, so that a kill leaves it stale.
    shared = os.open("database-shm", os.O_RDWR)
    while True:
        if count % 2 == 0:
            os.fsync(shared)
        database.execute("begin immediate")
        database.execute("insert into written values (?, ?, ?)", (who, count, os.urandom(500)))
        database.execute("update total set count = count + 1")
        database.execute("commit")
        count += 1
        print(count, flush=True)
else:
    print(database.execute("pragma integrity_check").fetchone()[0])
    (rows,) = database.execute("select count(*) from written").fetchone()
    assert (rows,) == database.execute("select count from total").fetchone(), (
        "a transaction is there in part"
    )
    for row in database.execute(
        "select who, count(*), max(count) + 1 from written group by who order by who"
    ):
        print(*row)
