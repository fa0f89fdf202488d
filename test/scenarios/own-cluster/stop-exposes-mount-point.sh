#!/usr/bin/env bash
# While a stop waits for write-back, programs cannot write below the mount point unnoticed.
. "$(dirname "$0")/../lib.sh"
start; echo data >mnt/f
# Paused masters keep the stop waiting after the unmount.
masters=$(pgrep -f -- "--config $work/.weir/weir.yaml --name master") || exit 2
kill -STOP $masters
weir stop >stop.log 2>&1 & stop=$!
is_unmounted() { ! grep -q " $work/mnt " /proc/mounts; }
within 30 is_unmounted && within 5 test ! -e mnt; removed=$?
# Until the FUSE process has exited, the stop removes an empty mnt again, which can fail a mkdir -p.
within 30 mkdir -p mnt/stray
kill -CONT $masters; wait $stop
expect "0 1" "$removed $(grep -c 'not in Weir' stop.log)"
