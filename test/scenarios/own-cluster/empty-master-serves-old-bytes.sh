#!/usr/bin/env bash
# A worker that outlives its cluster never serves an old file's bytes to a new cluster.
here=$(dirname "$(readlink -f "$0")"); . "$here/../lib.sh"; . "$here/../by-hand.sh"
mkdir root/a root/b; echo AAAA >root/a/f; echo BBBB >root/b/f
start_empty_master; start_worker
[ "$(weir fs cat /a/f)" = AAAA ] || exit 2
lose_master; start_empty_master; await_worker
seen=$(timeout 40 weir fs cat /b/f 2>&1)
# An error that names the mismatch is also right.
if grep -q 'cluster id mismatch' <<<"$seen"; then echo "$seen"; else expect BBBB "$seen" || exit 1; fi
# After a restart the worker may join, because it has only cached data.
kill -9 $worker; wait $worker 2>/dev/null; rm worker.log; start_worker
expect BBBB "$(timeout 40 weir fs cat /b/f 2>&1)"
