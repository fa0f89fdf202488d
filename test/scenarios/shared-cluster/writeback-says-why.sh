#!/usr/bin/env bash
# "weir writeback ls PATH" and the REST API explain files that are not queued, and hide private ones.
. "$(dirname "$0")/../lib.sh"
start; mount_local; mkdir -m 755 mnt/d/public; mkdir -m 700 mnt/d/private
echo old >mnt/d/public/saved; weir fs persist --wait /d >/dev/null || exit 2
for directory in public private; do
  weir fs put --write-type MUST_CACHE log /d/$directory/cached >/dev/null || exit 2
done
exec 7>mnt/d/public/saved
reasons() { jq -r '[.[] | select(.state == "notQueued") | "\(.path)=\(.reason)"] | join(" ")'; }
visible="/d/public/cached=mustCache /d/public/saved=unfinishedOverwrite"
weir writeback ls /d
expect "/d/private/cached=mustCache $visible" "$(weir writeback ls --json /d | reasons)" || exit 1

weir user add alice --ids 4711:4711 >/dev/null || exit 2
token=$(weir token create alice --json | jq -r .token) || exit 2
url=$(weir status --json | jq -r .endpoints.http)/api/v1/writeback
for ((after = 0; after == 0 || ${#next} > 0; after++)); do
  page=$(curl -sSf -H "Authorization: Bearer $token" "$url?path=/d&limit=1${next:+&after=$next}") || exit 1
  next=$(jq -r '.next // ""' <<<"$page"); jq '.operations[]' <<<"$page" >>pages
done
exec 7>&-
expect "$visible" "$(jq -s . pages | reasons)"
