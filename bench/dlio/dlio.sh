#!/bin/sh
# Prints the path of a Python that has DLIO. It is installed on first use, on top of Debian 12's
# PyTorch and NumPy. DLIO declares CUDA packages that it does not import, so pip resolves nothing.
set -eu
cd "$(dirname "$0")/../.."
requirements=bench/dlio/requirements.txt
mkdir -p node_modules/.cache
venv=$(realpath node_modules/.cache)/dlio-$(sha256sum <$requirements | cut -c 1-12)
(
  flock 9
  [ ! -e "$venv/installed.stamp" ] || exit 0
  sh scripts/setup.sh --dlio
  echo "Installing DLIO …"
  /usr/bin/python3 -m venv --clear --system-site-packages "$venv"
  "$venv/bin/pip" install --quiet --disable-pip-version-check --no-compile --no-deps -r $requirements
  touch "$venv/installed.stamp"
) 9>"$venv.lock" >&2
echo "$venv/bin/python"
