#!/usr/bin/env bash
# Files are still there after stop and start.
. "$(dirname "$0")/../lib.sh"
start; echo kept >mnt/f; sleep 2; weir stop >/dev/null; start
expect kept "$(cat mnt/f 2>&1)"
