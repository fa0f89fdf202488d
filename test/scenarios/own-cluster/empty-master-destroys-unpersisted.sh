#!/usr/bin/env bash
# A worker keeps its unpersisted data while a new cluster is used, and serves it after a restore.
here=$(dirname "$(readlink -f "$0")"); . "$here/../lib.sh"; . "$here/../by-hand.sh"
start_empty_master; start_worker
weir fs mkdir /d >/dev/null && weir policy set /d --write-type MUST_CACHE >/dev/null || exit 2
echo precious >f; weir fs put f /d/f >/dev/null && weir backup create saved.weirbackup >/dev/null || exit 2
lose_master; start_empty_master
# If the worker joins the new cluster, this makes its log longer than the old one.
weir fs mkdir $(seq -f /new%g 60) >/dev/null 2>&1
await_worker; lose_master
weir backup restore saved.weirbackup --name master-1 >/dev/null || exit 2
start_master
within 60 weir fs cat /d/f
expect precious "$(timeout 25 weir fs cat /d/f 2>&1)"
