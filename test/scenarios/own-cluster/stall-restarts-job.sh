#!/usr/bin/env bash
# A stalled worker is shown as suspect, another writes its data back, and its job is not started again.
. "$(dirname "$0")/../lib.sh"
echo "master: { workerSuspectMs: 8000 }" >weir.yaml
start; mount_local
job="echo >>$work/starts; until [ -e $work/go ]; do sleep 0.2; done; echo done"
timeout 100 weir run --out /model --stdout --shell "$job" >run.log 2>&1 & run=$!
within 40 test -s starts || exit 2
read -r one two <<<"$(for f in .weir/run/worker-?.pid; do grep -o '[0-9]\+' "$f" | head -1; done | xargs)"
suspects() { [ "$(weir workers ls --json | jq '[.[] | select(.state == "suspect")] | length')" = "$1" ]; }
# Workers close their connections to stalled masters, which must not be taken for an exit.
masters=$(pgrep -f -- "--config $work/.weir/weir.yaml --name master") || exit 2
kill -STOP $masters; sleep 5; kill -STOP "$one" "$two"; kill -CONT $masters
within 40 suspects 2; shown=$?
kill -CONT "$one"
within 40 suspects 1 && echo data >mnt/d/f && within 40 grep -q data ufs/f; written=$?
kill -CONT "$two"; touch go; wait $run
expect "0 0 1 done" "$shown $written $(wc -l <starts) $(cat mnt/model)"
