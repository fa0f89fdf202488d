#!/bin/sh
# Prints the path of a Python that has PyTorch and Pillow: WEIR_TEST_TORCH_PYTHON, or else a virtual
# environment that is created on first use. It is separate from that of python.sh, because PyPI has
# only the CUDA build, which takes several gigabytes.
set -eu
cd "$(dirname "$0")/.."
if [ -n "${WEIR_TEST_TORCH_PYTHON:-}" ]; then
  echo "$WEIR_TEST_TORCH_PYTHON"
else
  venv=$(sh scripts/venv.sh torch examples/tests/torch-requirements.txt --no-compile --only-binary=:all:)
  echo "$venv/bin/python"
fi
