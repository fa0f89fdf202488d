#!/usr/bin/env bash
# With write-through, If-None-Match: * is refused for a key that the bucket already holds.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; start; mount_bucket; api_key
weir policy set /d --write-type CACHE_THROUGH >/dev/null || exit 2
via_weir put log/0 first; put log/1 outside -H 'if-none-match:*'
answer=$(via_weir status PUT /log/1 -H content-type:text/plain -H 'if-none-match:*' --data-binary inside); settle
expect "412 outside copies=0" "$answer $(via_weir s3 GET /log/1) copies=$(keys | grep -c conflict)"
