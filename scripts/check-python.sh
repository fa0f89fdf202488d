#!/bin/sh
# Lints and format-checks all Python code, and type-checks the package. Run it through python.sh,
# whose environment has the pinned tools. All checks run even if one fails.
cd "$(dirname "$0")/.." || exit 1
status=0
ruff check --quiet || status=1
ruff format --quiet --diff || status=1
(cd clients/python && mypy) || status=1
exit $status
