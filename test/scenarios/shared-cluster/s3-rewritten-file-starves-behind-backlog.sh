#!/usr/bin/env bash
# Files that are saved every 2 s, in place and by rename, reach the bucket behind a steady backlog.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; start; mount_bucket
head -c 140000 /dev/urandom >piece
save() { { echo $1; cat piece; } >state; cp state mnt/d/in-place; cp state mnt/d/tmp; mv mnt/d/tmp mnt/d/renamed; }
save 0; weir fs persist --wait /d >/dev/null || exit 2
weir fs update-mount /d -o maxBytesPerSecond=2MB >/dev/null || exit 2; sleep 2
tee $(seq -f mnt/d/backlog-%g 320) <piece >/dev/null
began=$SECONDS
for ((round = 1; SECONDS - began < 70; round++)); do
  sleep 2 & pause=$!
  tee $(seq -f mnt/d/shard-$round-%g 29) <piece >/dev/null
  save $round; wait $pause
done
shard=$(s3 GET "?list-type=2&prefix=shard-" | grep -o '<Key>shard-[0-9]*' | cut -d- -f2 | sort -n | tail -1)
a=$(s3 GET /in-place -r 0-9 | head -1) b=$(s3 GET /renamed -r 0-9 | head -1)
weir status | grep -i -E 'write-back|unpersisted|problem'
echo "after $((round - 1)) rounds the bucket has shards of round $shard, in-place of round $a, renamed of round $b"
weir fs update-mount /d --unset maxBytesPerSecond >/dev/null
((shard > 15)) || { echo "set-up: write-back was too slow"; exit 2; }
age() { ((shard - $1 <= 15)) && echo recent || echo stale; } # 15 rounds are the 30 s that a busy file may wait
expect "in-place recent, renamed recent" "in-place $(age "$a"), renamed $(age "$b")"
