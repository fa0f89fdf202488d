#!/usr/bin/env bash
# A pin of 200 MiB in a cache of 128 MiB stops downloading, is named by weir status, and resumes when space appears.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; head -c 2M /dev/urandom >piece
for i in $(seq 100); do put train/$((i % 2))/$i @piece; done
for i in $(seq 20); do put other/$i @piece; done
start_small; mount_bucket
fetched() { weir fs savings --json | grep -o '"fetchedBytes": *[0-9]*' | awk -F: '{ n += $2 } END { print int(n / 1048576) }'; }
space() { weir fs df --json | grep -o "\"$1Bytes\": *[0-9]*" | awk -F: '{ print int($2 / 1048576) }'; }
named() { weir status | grep -A3 'Pinned files do not fit' | grep -q /d/train; }
full() { (($(space pinned) >= 110 && $(fetched) >= 110)); }
weir policy set /d/train --pin || exit 2
within 60 full || { echo "set-up: only $(fetched) MiB were loaded"; exit 2; }
sleep 5; early=$(fetched); sleep 15; late=$(fetched)
weir status | head -4; weir fs df
expect "$early MiB, named" "$late MiB, $(named && echo named)" || exit 1
((late <= 128)) || exit 1

# A load that would evict its own data says so. This comes before the write, which displaces pinned files.
weir fs load /d/other >loaded 2>&1
expect "1 no space" "$? $(grep -o -m1 'no space' loaded)" || exit 1
# Other files can be read and written.
weir fs cat /d/other/1 | cmp - piece || exit 1
cat piece piece piece piece piece piece piece piece piece piece >large
weir fs put large /d/large && weir fs cat /d/large | cmp - large || exit 1

# Half of the files leave the pin, and the others then fit.
weir fs mv /d/train/1 /d/moved || exit 2
resumed() { ! named && (($(space pinned) == 100)); }
within 60 resumed || { weir status; weir fs df; exit 1; }
