#!/usr/bin/env bash
# Files that were moved onto the mount survive a power cut without an fsync.
. "$(dirname "$0")/../lib.sh"
start; mount_local
pids=$(for file in .weir/run/*.pid; do grep -o '[0-9]\+' "$file" | head -1; done)
pids="$pids $(ps -o pid= --ppid "$(echo $pids | tr ' ' ,)")"
memory=$(grep -om1 '/dev/shm/weir-[0-9a-f]\+' .weir/weir.yaml) || exit 2
mkdir results; for n in {1..200}; do head -c 20000 /dev/urandom >results/$n; done; cp -r results expected
mv results mnt/d/ && sync -f mnt || exit 2
kill -9 $pids; sleep 1; umount -l mnt; rm -rf "$memory"
start
within 60 diff -r expected mnt/d/results
expect "200 intact" "$(for n in {1..200}; do timeout 5 cmp -s expected/$n mnt/d/results/$n && echo; done | wc -l) intact"
