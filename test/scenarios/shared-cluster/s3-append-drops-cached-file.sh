#!/usr/bin/env bash
# A line is appended to a fully cached object of 96 MiB. After write-back, its unchanged bytes are still cached.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; head -c 96M /dev/urandom >big; put big @big
start; mount_bucket
fetched() { sleep 3; weir fs savings --json | grep -o '"fetchedBytes": *[0-9]*' | awk -F: '{ n += $2 } END { print int(n / 1048576) }'; }
weir fs load /d/big >/dev/null || exit 2
echo line | tee -a big >>mnt/d/big; weir fs persist --wait /d/big || exit 2
before=$(fetched); weir fs cat /d/big | cmp - big || exit 2; again=$(($(fetched) - before))
((again > 8)) || again="at most 8"
expect "at most 8 MiB downloaded again" "$again MiB downloaded again"
