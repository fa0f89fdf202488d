"""A database that many write to: `make`, `write WHO` (says what it has committed, for ever), or `check` (says what is there)."""
import os
import sqlite3
import sys

database = sqlite3.connect("database", timeout=100, isolation_level=None)
database.execute("pragma synchronous = full")
if sys.argv[1] == "make":
    assert database.execute("pragma journal_mode = wal").fetchone() == ("wal",)
    database.execute("create table written (who integer, count integer, data blob, primary key (who, count))")
    database.execute("create table total (count integer)")
    database.execute("insert into total values (0)")
elif sys.argv[1] == "write":
    who = int(sys.argv[2])
    (count,) = database.execute("select count(*) from written where who = ?", (who,)).fetchone()
    # What the writers share in memory comes to the file now and then, as the kernel does by itself: after a kill it is of before.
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
    assert (rows,) == database.execute("select count from total").fetchone(), "a transaction is there in part"
    for row in database.execute("select who, count(*), max(count) + 1 from written group by who order by who"):
        print(*row)
