#!/usr/bin/env bash
# A directory that another program has just uploaded is not the oldest one, so a clean-up by age spares it.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; start; mount_bucket
mkdir mnt/d/step-1 && echo weights >mnt/d/step-1/model || exit 2
settle; put step-2/model weights; weir fs sync -r /d >/dev/null || exit 2; sleep 2
ls -l mnt/d
expect "newest: step-2, older than 30 days: none" \
  "newest: $(ls -t mnt/d | head -n1), older than 30 days: $(find mnt/d -mindepth 1 -mtime +30 -printf '%P\n' | grep . || echo none)" || exit 1

# Each mount shows the same times. A prefix that is too large to examine is not older than its last key.
put 'large/f[100-199]' x --parallel --no-progress-meter; put step-3/nested/a x; sleep 2; put large/z x; put step-4/a x
times() { stat -c '%n %y %z' mnt/d/step-{2,3,3/nested,4}; }
weir fs sync /d >/dev/null && within 5 test -e mnt/d/step-4 || exit 2
before=$(times); tar cf all.tar -C mnt d || exit 1
weir fs unmount /d >/dev/null || exit 2
mount_bucket; expect "" "$(find mnt/d -atime +30)" || exit 1
expect "$before" "$(times)" || exit 1
expect "step-4 step-3 step-2 step-1" "$(cd mnt/d && ls -dt step-* | xargs)" || exit 1
[ ! mnt/d/large/z -nt mnt/d/large ]
