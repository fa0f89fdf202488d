#!/usr/bin/env bash
# A job selects files by linking to them, instead of copying them.
. "$(dirname "$0")/../lib.sh"
start
mkdir mnt/samples; echo 42 >mnt/samples/first.csv
weir run -q --in /samples --out /chosen/ --shell 'ln -s ../samples/first.csv {out}/first.csv' >/dev/null; ran=$?
expect "exit 0, link ../samples/first.csv" "exit $ran, link $(readlink mnt/chosen/first.csv || echo missing)" || exit
# At the mount point, with absolute targets and an input that is too large to be copied for the job.
head -c 34M /dev/urandom >mnt/samples/large
weir run -q --mount-point "$work/mnt" --in /samples --out /some/ --out /one \
  --shell 'ln -s {in}/large {out:0}/; ln -s {out:0}/large {out:0}/last; ln -s {in}/large {out:1}' >/dev/null || exit 1
cmp mnt/one mnt/samples/large && expect "../samples/large large" "$(readlink mnt/some/large mnt/some/last | paste -sd' ')"
