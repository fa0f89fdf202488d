#!/usr/bin/env bash
# A checkpoint that is removed at each save, more often than it can be uploaded, stays in the bucket and advances.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; start; mount_bucket
head -c 1500000 /dev/urandom >piece
save() {
  { echo $1; cat piece; } >state
  rm -f mnt/d/w; cp state mnt/d/w
  rm -rf mnt/d/made; mkdir mnt/d/made; cp state mnt/d/made/w
  mkdir mnt/d/t; cp state mnt/d/t/w; rm -rf mnt/d/swapped; mv mnt/d/t mnt/d/swapped
}
stored() { s3 GET "/$1" -f -r 0-9 2>/dev/null | head -1 | grep . || echo none; }
keys="w made/w swapped/w"
save 0; weir fs persist --wait /d >/dev/null || exit 2
weir fs update-mount /d -o maxBytesPerSecond=800kB >/dev/null || exit 2; sleep 2
for round in $(seq 20); do
  save $round; sleep 2
  for key in $keys; do stored $key >>"seen-${key%/*}"; done
done
weir fs update-mount /d --unset maxBytesPerSecond >/dev/null
weir fs persist --wait /d >/dev/null || exit 2
for key in $keys; do
  seen="seen-${key%/*}"; echo "$key:" $(cat "$seen")
  # A swap has no checkpoint between its delete and its rename.
  (($(grep -c none "$seen") <= 5 && $(grep -v none "$seen" | sort -u | wc -l) > 2)) || exit 1
  expect 20 "$(stored $key)" || exit 1
done
