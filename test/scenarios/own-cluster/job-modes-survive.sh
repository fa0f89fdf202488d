#!/usr/bin/env bash
# Modes survive a pipeline, a change and its reversal, a checkout, and the loss of all workers' data.
. "$(dirname "$0")/../lib.sh"
cat >p.yaml <<'Y'
params: { mode: 755 }
defaults: { checkpoint: lazy }
jobs:
  build: { out: /bin/tool, run: "echo echo ran > {out}; chmod ${params.mode} {out}" }
  pack: { in: [/bin/tool, /keys], out: /kit/, run: "{in:0} > {out}/log; cp {in:1}/key {out}; stat -c %a {in:1}/key > {out}/seen" }
Y
start; mkdir mnt/keys; (umask 077; echo secret >mnt/keys/key)
modes() { for path in /bin/tool /kit/key /kit/log; do weir fs stat --json $path | jq -r '.mode[1:]'; done | paste -sd' '; }
weir repro -q --file p.yaml >/dev/null && expect "755 600 644" "$(modes)" || exit 1
first=$(weir lineage log build --json | jq '.[0].id')
weir repro -q --file p.yaml --param mode=644 /bin/tool >/dev/null && expect "644 600 644" "$(modes)" || exit 1
weir repro -q --file p.yaml /bin/tool | grep -q reused && expect "755 600 644" "$(modes)" || exit 1
weir repro -q --file p.yaml --param mode=644 /bin/tool >/dev/null || exit 1
weir lineage checkout "$first" | grep -q copied && expect "755 600 644" "$(modes)" || exit 1
# A recovery sees the recorded mode of an input, or its result would differ.
weir run -q --checkpoint lazy --in /keys/key --out /seen --stdout -- stat -c %a {in} >/dev/null || exit 2
chmod 640 mnt/keys/key; weir stop >/dev/null
rm -rf .weir/worker-?/* $(grep -ho '/dev/shm/weir-[0-9a-f]\+' .weir/weir.yaml | sort -u); start
expect "600, 755 600 644" "$(weir fs cat /seen), $(modes)"
