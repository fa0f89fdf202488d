#!/usr/bin/env bash
# Work whose path, mount or cluster goes away ends, reports that truthfully, and leaves no deleted data behind.
. "$(dirname "$0")/../lib.sh"
full=$(mktemp -d); mount -t tmpfs -o size=2m full "$full" || exit 2
trap 'finish; umount -l "$full"; rmdir "$full"' EXIT
mkdir -p ufs/{removed,cancelled,unmounted} last hot/d cold
for each in ufs/*/ last/; do for i in 1 2 3 4 5 6; do head -c 1M /dev/urandom >"$each$i"; done; done
cat last/* >large
start; mount_local
failed=0; check() { echo -n "$1: "; expect "$2" "$3" || failed=1; }
running() { (($(weir data-jobs ls --json | jq '[.[] | select(.state == "running")] | length') >= $1)); }
ending() { wait "$1" && ended=success || { (($? == 124)) && ended=hang || ended=failure; }; }
nothing_hidden() { [ -z "$(find "$1" -path '*/.weir-tmp-unlinked/*')" ]; }
hidden() { ! nothing_hidden "$1"; }

timeout 90 weir fs load /d/cancelled --limit 100KiB & job=$!
within 30 running 1 || exit 2
weir data-jobs cancel "$(weir data-jobs ls --json | jq '[.[].id] | max')"
ending $job; check "a cancelled load" failure $ended

weir policy set /d --trash 1d >/dev/null
timeout 90 weir fs load /d/removed --limit 100KiB & job=$!
within 30 running 1 || exit 2
weir fs rm -r /d/removed
ending $job; check "the load of a removed tree" failure $ended
weir policy set /d --trash off >/dev/null

rm mnt/d/cancelled/*; within 30 hidden ufs || exit 2
timeout 90 weir fs load /d/unmounted --limit 100KiB & job=$!
within 30 running 1 || exit 2
weir fs unmount --force /d
ending $job; check "the load of an unmounted tree" failure $ended
within 20 nothing_hidden ufs; check "deleted files after an unmount" 0 $?

weir fs mount /f "file://$full" >/dev/null && weir policy set /f --write-type CACHE_THROUGH >/dev/null || exit 2
timeout 90 weir fs put large /f/new & job=$!
stuck() { weir writeback ls | grep -q 'no space left'; }
within 30 stuck || exit 2
weir fs unmount --force /f
ending $job; check "a write-through that a forced unmount discards" failure $ended

weir fs mount /u --layer "hot=file://$work/hot" --layer "cold=file://$work/cold" --write hot >/dev/null &&
  weir policy migration set cool /u/d --from hot --to cold --every 1d >/dev/null && weir fs rm -r /u/d || exit 2
check "a policy without its directory" 1 "$(weir status | grep -c 'migration policy cannot run')"

weir fs mount /r "file://$work/ufs" --read-only >/dev/null || exit 2
weir policy set /r --ttl 1d --ttl-action delete & ending $!; check "a TTL that cannot delete" failure $ended

weir fs mount /last "file://$work/last" >/dev/null && weir fs rm /last/1 || exit 2
timeout 90 weir stop >/dev/null
nothing_hidden last; check "deleted files after a stop" 0 $?
exit $failed
