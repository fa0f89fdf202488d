#!/usr/bin/env bash
# Every PutObject that was answered with 200 survives a power cut.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; start; mount_bucket; api_key
pids=$(for file in .weir/run/*.pid; do grep -o '[0-9]\+' "$file" | head -1; done)
pids="$pids $(ps -o pid= --ppid "$(echo $pids | tr ' ' ,)")"
memory=$(grep -om1 '/dev/shm/weir-[0-9a-f]\+' .weir/weir.yaml) || exit 2
head -c 100000 /dev/urandom >data
answers=$(via_weir s3 PUT '/f[1-20]' -Z --no-progress-meter -H content-type:text/plain --data-binary @data -w '%{http_code}\n')
kill -9 $pids; sleep 1; umount -l mnt; rm -rf "$memory"
[ "$(grep -c '^200$' <<<"$answers")" = 20 ] || exit 2
start; api_key; sleep 10
echo "listed: $(via_weir keys | wc -w), in the bucket: $(keys | wc -w)"
via_weir s3 GET '/f[1-20]' -Z --no-progress-meter -o 'got#1' -w '%{http_code}\n' | sort | uniq -c
expect "20 intact" "$(for n in {1..20}; do cmp -s data got$n && echo; done | wc -l) intact"
