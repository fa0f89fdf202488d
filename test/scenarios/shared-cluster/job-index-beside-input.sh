#!/usr/bin/env bash
# Two inputs from one directory are neighbours in the job too, and so are two outputs.
# Many programs find an index, or write one, by adding a suffix to the name that they were given.
. "$(dirname "$0")/../lib.sh"
start; mkdir mnt/g; echo data >mnt/g/reads; echo index >mnt/g/reads.idx
weir run -q --in /g/reads --in /g/reads.idx --out /g/found --shell 'cat {in:0}.idx > {out}' >/dev/null; reading=$?
weir run -q --in /g/reads --out /g/copy --out /g/copy.idx --shell 'cp {in} {out:0}; echo index > {out:0}.idx' >/dev/null; writing=$?
expect "reading exits 0, writing exits 0" "reading exits $reading, writing exits $writing"
