#!/usr/bin/env bash
# An ordinary user's mount with a token shares its locks, and options that need more rights say so.
. "$(dirname "$0")/../as-user.sh"
. "$(dirname "$0")/../lib.sh"
start
trap 'weir fuse unmount "$work/own" >/dev/null 2>&1; finish' EXIT
weir user add me --ids 4242:4242 >/dev/null && chmod 777 mnt || exit 2
(umask 077; weir token create me >token) || exit 2
mount_own() { weir fuse mount own -o "token_file=$work/token$1" 2>&1; }
mount_own ,passthrough=always | grep 'it requires root' || exit 1
mount_own ,all_squash | grep user_allow_other || exit 1

mount_own || exit 1
exec 7>own/lock; flock 7 || exit 1
weir fuse restart own || exit 1
flock -n mnt/lock true; expect 1 $? || exit 1
exec 7>&-
flock -w 60 mnt/lock true && weir fuse profile own --duration 1s --interval 0 >/dev/null || exit 1

# A new mount replaces one whose supervisor was killed.
server=$(weir fuse ls --json | jq --arg m "$work/own" '.[] | select(.directory == $m) | .pid')
kill -9 $(ps -o ppid= "$server") || exit 2
within 60 eval '! stat -f own' || exit 1
echo user_allow_other >/etc/fuse.conf || exit 2
mount_own ,all_squash || exit 1
expect 1 "$(grep -c " $work/own fuse.weir .*allow_other" /proc/self/mounts)" && ls own/lock
