#!/usr/bin/env bash
# A table commit (a conditional write) reaches the bucket only after the data file that was written before it.
# Otherwise a program that reads the bucket directly finds a table that names a missing file.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; start; mount_bucket; api_key
weir fs update-mount /d -o maxBytesPerSecond=5MB >/dev/null || exit 2
head -c 48M /dev/urandom >rows
[ "$(via_weir status PUT /table/rows -T rows)" = 200 ] || exit 2
[ "$(via_weir status PUT /table/_delta_log/0.json -H 'If-None-Match: *' -H content-type:text/plain --data-binary rows)" = 200 ] || exit 2
within 60 stored table/_delta_log/0.json rows || exit 2
expect "200 for the data" "$(status HEAD /table/rows -I) for the data"
