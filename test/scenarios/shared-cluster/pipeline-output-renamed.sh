#!/usr/bin/env bash
# After the output path of a stage is edited in the pipeline file, the pipeline still runs, and its tag survives.
. "$(dirname "$0")/../lib.sh"
start; seq 9 >mnt/numbers
echo 'jobs: { fit: { in: /numbers, out: /model.pkl, run: "tac {in} > {out}" } }' >pipeline.yaml
weir repro --file pipeline.yaml >/dev/null && weir lineage tag fit good >/dev/null || exit 2
sed -i s/model.pkl/model.bin/ pipeline.yaml
weir repro --file pipeline.yaml || exit 1
rm mnt/model.pkl; weir lineage checkout good || exit 1
expect "9 9, 2 runs" "$(head -qn1 mnt/model.bin mnt/model.pkl | paste -sd' '), $(weir lineage log fit --json | jq length) runs"
