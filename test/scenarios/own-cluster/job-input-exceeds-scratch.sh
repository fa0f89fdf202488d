#!/usr/bin/env bash
# A job whose input must be copied, and is larger than the scratch space, fails soon, and the message says where space is missing.
. "$(dirname "$0")/../lib.sh"
echo "worker: { mountInputs: false }" >weir.yaml
start; head -c 40M /dev/zero >mnt/large
for each in .weir/worker-?; do mkdir -p $each/jobs; mount -t tmpfs -o size=16m,mode=711 tmpfs $each/jobs || exit 2; done
trap 'umount -l "$work"/.weir/worker-?/jobs; finish' EXIT
said=$(timeout 90 weir run -q --in /large --out /size --stdout -- wc -c {in} 2>&1) && exit 2
tail -1 <<<"$said"
tries=$(cat .weir/logs/worker-?.log | grep -c 'runJob.*scratch directory'); ((tries > 3)) || tries="at most 3"
grep -q '41.9 MB.*/jobs/' <<<"$said" && named=named || named="not named"
expect "at most 3 tries, size and directory named" "$tries tries, size and directory $named"
