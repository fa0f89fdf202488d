#!/bin/sh
# Sets up, then runs everything: check, unit and property tests, simulation, integration on real parts, fault runs.
#   WEIR_TEST_WITHOUT=fuse,s3   leaves out, by name, the tests that need what this machine does not have
#   npm test -- PHASE …         runs only these of: check unit model simulation mount jepsen integration
set -u
cd "$(dirname "$0")/.." || exit 1
case ${1:-} in -h | --help) exec sed -n 's/^#   *//p' "$0" ;; esac
without=",${WEIR_TEST_WITHOUT:-},"
# The engines of tests are root's.
case $without in *,root,*) without="${without}slurm,dask," && export WEIR_TEST_WITHOUT="$without" ;; esac
options=
case $without in *,fuse,*) options="$options --no-fuse" ;; esac
case $without in *,s3,*) ;; *) options="$options --s3" ;; esac
case $without in *,fuse,* | *,programs,*) ;; *) options="$options --programs" ;; esac
case $(id -u),$without in 0,*,netns,*) ;; 0,*) options="$options --netns" ;; esac
case $without in *,slurm,*) ;; *) options="$options --slurm" ;; esac
case $without in *,dask,*) ;; *) options="$options --dask" ;; esac
sh scripts/setup.sh $options || exit 1
sh scripts/build.sh programs || exit 1
# What was just built starts faster than the sources.
export WEIR_TEST_DIST=1
# Nothing from here on leaves the machine, and each of the many processes would take a tenth of a second to read them.
unset NODE_EXTRA_CA_CERTS
exec node --import tsx scripts/run-tests.ts "$@"
