#!/usr/bin/env bash
# The disk of the root UFS is unmounted before the first access. The bare directory is not used.
. "$(dirname "$0")/../lib.sh"
mkdir disk ufs; mount --bind disk ufs || exit 2
trap 'umount -lq "$work/ufs"; finish' EXIT
echo "master: { rootUri: 'file://$work/ufs' }" >weir.yaml
start; umount -l ufs || exit 2
expect 1 "$(weir fs sync / 2>&1 | grep -c 'its disk is not mounted')"
