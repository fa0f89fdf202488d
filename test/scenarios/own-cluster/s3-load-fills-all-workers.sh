#!/usr/bin/env bash
# A load or a pin that fits two workers only if both are filled succeeds, and readers find its data.
# A list that exceeds the cache fails instead of evicting its own files.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; head -c 2M /dev/urandom >piece
for i in $(seq 100); do put set/$((i <= 56))/$i @piece; echo "$((i <= 56))/$i"; done >list
start_small; mount_bucket
fetched() { weir fs savings --json | grep -o '"fetchedBytes": *[0-9]*' | awk -F: '{ n += $2 } END { print int(n / 1048576) }'; }
space() { weir fs df --json | grep -o "\"$1Bytes\": *[0-9]*" | awk -F: '{ print int($2 / 1048576) }'; }
is() { (($("${@:2}") == $1)); }
free_all() { weir fs free /d/set >/dev/null && within 30 is 0 space cached || exit 2; }
reported() { sleep 4; fetched; } # workers report their downloads with a delay
read_all() { # through the client library and through FUSE, without a download
  local before=$(reported); rm -rf copy; weir fs get -r /d/set/1 copy >/dev/null || return 1
  expect "$((2 * 56 * 2097152)) bytes, $before MiB" "$(cat copy/* mnt/d/set/1/* | wc -c) bytes, $(reported) MiB"
}

overfill() { # LIST. Its parts are sent concurrently, so which files fit can differ between runs.
  weir fs load --from-list $1 /d/set --json >loaded 2>failures
  expect "1 60 40" "$? $(jq .files loaded) $(grep -c '"NoSpace"' failures)" || return 1
  grep -o '"path":"[^"]*' failures | cut -d/ -f4- >refused
}
overfill list || exit 1
# The first MiB of a refused file came with its attributes. A second run finds all that was loaded.
grep -vxFf refused list | weir fs load --from-list - /d/set || exit 1
(($(reported) <= 160)) || { echo "fetched $(fetched) MiB for the list"; exit 1; }
# A cached file does not count as loaded if the files before it are about to evict it.
{ cat refused; grep -vxFf refused list; } >reordered
overfill reordered || exit 1
free_all
# Names that repeat take their space once.
for i in $(seq 10); do head -10 list; done | weir fs load --from-list - /d/set || exit 1
free_all

# The mount caches the files' locations before the load chooses their workers.
for file in mnt/d/set/1/*; do dd if=$file iflag=direct count=1 status=none; done >/dev/null
free_all
weir fs load /d/set/1 || exit 1
read_all || exit 1
free_all
before=$(reported); weir policy set /d/set/1 --pin || exit 2
within 60 is 112 space pinned || { weir status; weir fs df; exit 1; }
read_all && (($(fetched) - before <= 112)) || exit 1
! weir status | grep -E 'do not fit|without progress'
