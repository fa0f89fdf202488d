#!/usr/bin/env bash
# A team's directory keeps its setgid bit when the bucket is mounted again, so new files still belong to the team.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; start; mount_bucket
mkdir mnt/d/team && chgrp 4242 mnt/d/team && chmod 2775 mnt/d/team && touch mnt/d/team/first || exit 2
[ "$(stat -c %g mnt/d/team/first)" = 4242 ] || exit 2
mkdir mnt/d/team/sub && mkdir -m 1777 mnt/d/scratch && touch mnt/d/program && chmod 2755 mnt/d/program || exit 2
put found/a x; put team/found/a x; settle; weir fs sync -r /d >/dev/null || exit 2
weir fs chmod 3770 /d/found && weir fs mv /d/team/found /d/scratch/moved || exit 2
settle; weir fs unmount /d >/dev/null || exit 2
mount_bucket; touch mnt/d/team/second
expect "mode 2775, new file in group 4242" "mode $(stat -c %a mnt/d/team), new file in group $(stat -c %g mnt/d/team/second)" || exit 1
expect "2755 1777 3770 2755 755" "$(cd mnt/d && stat -c %a team/sub scratch found scratch/moved program | xargs)"
