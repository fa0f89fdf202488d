#!/usr/bin/env bash
# Without root, a job reads a large file, one in a directory, and a data set in place, and no mount outlasts a killed worker.
. "$(dirname "$0")/../as-user.sh"
. "$(dirname "$0")/../lib.sh"
start; mkdir -p mnt/parts ufs/a; echo one >ufs/a/1; head -c 40M /dev/urandom >mnt/large; cp mnt/large mnt/parts/0
weir fs mount /d "file://$work/ufs" --immutable >/dev/null || exit 2
weir run -q --in /large --in /parts --in /d --out /seen \
  --shell '{ cmp {in:0} {in:1}/0 && cat {in:2}/a/1 && stat -f -c %T {in:0} {in:1}/0 {in:2}; } > {out}' >/dev/null
mounted() { grep -q " $work/.* fuse.weir-tree " /proc/self/mounts; }
unmounted() { ! mounted; }
weir run -q --name slow --in /large --out /slow --shell "[ -e $work/again ] || sleep 60; touch {out}" >/dev/null &
within 60 mounted || exit 2
touch again; for log in .weir/logs/worker-?.log; do kill -9 "$(grep -o '"pid":[0-9]*' "$log" | tail -1 | cut -d: -f2)"; done
wait $!; code=$?
within 60 unmounted && left=none || left=some
expect "one fuse fuse fuse, exit 0, none left" "$(paste -sd' ' mnt/seen | sed s/fuseblk/fuse/g), exit $code, $left left"
