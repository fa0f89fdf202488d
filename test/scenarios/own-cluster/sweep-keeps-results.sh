#!/usr/bin/env bash
# A sweep of a nondeterministic job keeps every result, and says which will go once they exceed the limit.
. "$(dirname "$0")/../lib.sh"
echo 'master: { historyBytes: 5000 }' >weir.yaml; start
train() { weir run -q --name train --nondeterministic --out /model --env SEED=$1 --stdout -- head -c 1000 /dev/urandom 2>&1; }
train 1 >/dev/null || exit 2; best=$(weir fs cat /model | cksum)
first=$(weir lineage log train --json | jq '.[0].id')
for seed in 2 3 4 5 6; do train $seed | grep warning && exit 1; done
train 7 | grep "will lose the outputs of run $first, .*lineage tag" || exit 1
weir lineage log train 2>&1 >/dev/null | grep -q "will lose" || exit 1
sleep 3; weir lineage checkout "$first" || exit 1
expect "$best" "$(weir fs cat /model | cksum)"
