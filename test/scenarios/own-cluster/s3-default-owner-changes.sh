#!/usr/bin/env bash
# A new default owner or mode applies to known files at once and rewrites nothing. Files with their own rights keep them.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; put raw/deep/a one; put raw/private two; put raw/edited three; put 'many/f[100-399]' x --parallel --no-progress-meter
echo "fuse: { allowOther: true }" >weir.yaml; start
credentials=(-o "endpoint=$AWS_ENDPOINT_URL" -o accessKey=@env:AWS_ACCESS_KEY_ID -o secretKey=@env:AWS_SECRET_ACCESS_KEY)
mount_as() { weir fs mount "$1" "s3://$bucket" "${credentials[@]}" "${@:2}" && within 5 ls "mnt$1/raw" || exit 2; }
as() { setpriv --reuid "$1" --regid "$1" --clear-groups "${@:2}" || echo refused; }
rights() { (cd "mnt$1" && stat -c '%u:%g:%a' . raw raw/deep raw/deep/a raw/private raw/edited many/f399 | xargs); }
objects() { s3 GET '?list-type=2' | grep -o '<\(Key\|LastModified\)>[^<]*'; }

mount_as /d -o uid=2001 -o gid=2001 >said; cat said
grep -q 'uid 2001, gid 2001' said && grep -q 'weir fs update-mount /d -o uid=' said || exit 1
expect "" "$(as 2001 sh -c 'cd mnt/d && chmod 600 raw/private && echo more >>raw/edited && touch top')" || exit 1
ls -lR mnt/d >/dev/null; expect one "$(as 2001 cat mnt/d/raw/deep/a)" || exit 1
settle; before=$(objects)

next=(-o uid=2002 -o gid=2003 -o fileMode=0660 -o directoryMode=2775)
weir fs update-mount /d "${next[@]}" || exit 1
sleep 1.5 # The kernel's cache.
wanted="2002:2003:2775 2002:2003:2775 2002:2003:2775 2002:2003:660 2001:2001:600 2001:2001:644 2002:2003:660"
expect "$wanted" "$(rights /d)" || exit 1
expect "refused one refused" "$({ as 2001 cat mnt/d/raw/deep/a; as 2002 cat mnt/d/raw/deep/a; echo; as 2002 cat mnt/d/raw/private; } | xargs)" || exit 1
settle; [ "$before" = "$(objects)" ] || { echo "the bucket has changed"; exit 1; }
weir fs update-mount /d -o fileMode=4755 2>&1 | grep 'expected an octal mode' || exit 1

# A new mount agrees. It is cached under leases, which the next change recalls.
weir fs unmount /d >/dev/null || exit 2
mount_as /set --read-only "${next[@]}"
expect "$wanted" "$(rights /set)" || exit 1
for i in 1 2 3; do ls -lR mnt/set >/dev/null; expect one "$(as 2002 cat mnt/set/raw/deep/a)" || exit 1; done
weir fs update-mount /set --unset uid --unset gid || exit 1
sleep 1.5
expect "refused, 0:0" "$(as 2002 cat mnt/set/raw/deep/a), $(stat -c %u:%g mnt/set)"
