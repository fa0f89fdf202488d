#!/usr/bin/env bash
# An acknowledged DeleteObject removes a key that was added or changed directly in the bucket before it.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; put changed one; start; mount_bucket; api_key; via_weir keys >/dev/null; via_weir s3 GET /changed >/dev/null
put added two; put changed two
answers="$(via_weir status DELETE /added) $(via_weir status DELETE /changed)"; settle
expect "204 204 left: " "$answers left: $(keys)"
