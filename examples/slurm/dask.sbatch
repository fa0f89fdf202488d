#!/bin/bash
# Runs a Python program on Dask, with Weir caching ./data on all nodes of the job:
#   sbatch dask.sbatch word_count.py
#SBATCH --nodes=2
#SBATCH --time=30

run_dask() {
  private=$(mktemp -d "$PWD/.dask-XXXXXX")
  trap 'kill %1 && wait %1 || true; rm -rf "$private"' EXIT
  export DASK_SCHEDULER_FILE=$private/scheduler.json

  # Dask runs any code that it is sent, so only holders of this key may connect.
  openssl req -x509 -newkey rsa:2048 -nodes -days 365 -subj /CN=dask \
    -keyout "$private/key.pem" -out "$private/key.pem" 2>/dev/null
  export DASK_DISTRIBUTED__COMM__TLS__{CA_FILE,{SCHEDULER,WORKER,CLIENT}__CERT}="$private/key.pem"
  export DASK_DISTRIBUTED__COMM__REQUIRE_ENCRYPTION=True
  export DASK_DISTRIBUTED__{SCHEDULER,WORKER}__HTTP__ROUTES='[]'

  common=(--protocol tls --scheduler-file "$DASK_SCHEDULER_FILE" --no-dashboard --dashboard-address :0)
  dask scheduler "${common[@]}" --port 0 &
  srun --ntasks-per-node=1 dask worker "${common[@]}" --local-directory "$WEIR_SCRATCH" &
  python3 "$@"
}

exec weir slurm run --root ./data -- bash -euc "$(declare -f run_dask)"'; run_dask "$@"' bash "$@"
