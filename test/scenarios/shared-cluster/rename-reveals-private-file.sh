#!/usr/bin/env bash
# A user who may replace a 0600 file in a shared directory still cannot read it.
# The user moves an unfinished file onto the name, and then the writer is killed.
. "$(dirname "$0")/../lib.sh"
mkdir -p ufs/team; chgrp 21050 ufs/team; chmod 775 ufs/team
echo canary >ufs/team/private; chmod 600 ufs/team/private
start; mount_local; weir user add eve --ids 21002:21050 >/dev/null && token=$(weir token create eve 2>/dev/null) || exit 2
eve() { WEIR_TOKEN=$token weir "$@"; }
eve fs cat /d/team/private 2>/dev/null && exit 2

mkfifo input; exec 3<>input
WEIR_TOKEN=$token weir fs put - /d/team/mine <input 3>&- & writer=$!
within 40 test -e mnt/d/team/mine && eve fs mv /d/team/mine /d/team/private || { kill $writer; exit 2; }
kill -KILL $writer; wait $writer 2>/dev/null; exec 3>&-
within 45 test -s mnt/d/team/private
seen=$(eve fs cat /d/team/private | grep -c canary)
eve fs chmod 666 /d/team/private; within 8 sh -c 'stat -c %a ufs/team/private | grep -q 666'
echo "on the host: $(stat -c 'uid %u, mode %a' ufs/team/private), content $(cat ufs/team/private)"
expect "canary read 0 times" "canary read $seen times"
