#!/usr/bin/env bash
# Mounting a 0700 host directory does not open its files to other users.
. "$(dirname "$0")/../lib.sh"
mkdir -m 700 ufs; echo canary >ufs/notes; chmod 644 ufs/notes
start; mount_local; weir user add eve --ids 21002:21002 >/dev/null && token=$(weir token create eve 2>/dev/null) || exit 2
eve() { WEIR_TOKEN=$token weir "$@" 2>/dev/null; }
# Below a directory that everyone may write, root's 0755 host directory must stay unwritable too.
mkdir -m 755 second; mkdir mnt/scratch; chmod 1777 mnt/scratch; weir fs mount /scratch/m "file://$work/second" >/dev/null || exit 2
echo x | eve fs put -w CACHE_THROUGH - /scratch/m/planted >/dev/null
expect "read: , created: " "read: $(eve fs cat /d/notes), created: $(ls second)"
