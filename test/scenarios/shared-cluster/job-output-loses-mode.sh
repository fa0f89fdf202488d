#!/usr/bin/env bash
# An output keeps the mode that its job gave it: a program stays executable, and a private file private.
. "$(dirname "$0")/../lib.sh"
start
weir run -q --out /program --out /kit/ --shell 'echo true > {out:0}; chmod 755 {out:0}; echo key > {out:1}/key; chmod 600 {out:1}/key' >/dev/null || exit 2
expect "755 600" "$(stat -c %a mnt/program mnt/kit/key | paste -sd' ')"
