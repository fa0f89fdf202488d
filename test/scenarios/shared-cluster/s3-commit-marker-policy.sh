#!/usr/bin/env bash
# Commit markers wait for slow data, and a conditional write behind it gets 503 and has no effect.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; start; mount_bucket; api_key
weir policy set /d --commit-markers 'latest,*.done' || exit 2
weir policy get /d | grep -q 'latest, \*.done' || exit 1
weir fs update-mount /d -o maxBytesPerSecond=200kB >/dev/null || exit 2
mkdir mnt/d/t mnt/d/u; head -c 24M /dev/urandom >mnt/d/t/rows
for marker in t/_SUCCESS t/job.done u/_SUCCESS; do echo ok >mnt/d/$marker; done
code=$(via_weir status PUT /t/lock -H 'If-None-Match: *' -H content-type:text/plain --data-binary ok)
early=$(keys)
weir fs update-mount /d --unset maxBytesPerSecond >/dev/null
within 120 stored t/job.done ok && within 30 stored t/_SUCCESS ok || exit 1
files() { tr ' ' '\n' | grep -v '/$\|^\.weir' | paste -sd' '; }
expect "503, u/_SUCCESS, t/_SUCCESS t/job.done t/rows u/_SUCCESS" "$code, $(files <<<"$early"), $(keys | files)"
