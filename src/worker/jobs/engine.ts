/** The runner of a worker that gives its jobs to an engine (`worker.engine`). */
import { createHash } from "node:crypto";
import { basename, dirname } from "node:path";
import type { EngineConfig } from "../../lib/config/engine-config.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Confinement } from "../../lineage/confinement.ts";
import { Dask } from "../../lineage/engines/dask.ts";
import type { Engine, EngineOwner } from "../../lineage/engines/engine.ts";
import { EngineRunner } from "../../lineage/engines/engine-runner.ts";
import { Kubernetes } from "../../lineage/engines/kubernetes.ts";
import { Slurm } from "../../lineage/engines/slurm.ts";
import type { JobRunner } from "../../lineage/runner.ts";

export interface EngineOptions extends Pick<Confinement, "user" | "programs"> {
  /** Directly below `worker.scratchDir`; its name is this worker's alone. */
  readonly scratchDir: string;
  readonly logger: Logger;
}

/**
 * Ends what the worker has left on the engine. One that is away keeps no worker from starting, whose data others may need.
 * @throws WeirError `ConfigInvalid` for settings with which no job would run
 */
export async function openEngine(
  settings: EngineConfig,
  { scratchDir, user, programs, logger }: EngineOptions,
): Promise<{ runner: JobRunner; limitsJobs: boolean }> {
  const owner = {
    name: `weir-${createHash("sha256").update(basename(scratchDir)).digest("hex").slice(0, 16)}`,
    user: user ?? { uid: process.getuid!(), gid: process.getgid!() },
  };
  if (owner.user.uid === 0) {
    throw new WeirError(
      "ConfigInvalid",
      'Cannot use "worker.engine": its nodes would run jobs as root, wanted "worker.jobUser"',
    );
  }
  const engine = engineOf(settings, owner, dirname(scratchDir));
  const { limitsJobs } = await engine.open().catch((error: unknown) => {
    if (!hasCode(error, "Unavailable")) throw error;
    logger.warn({ reason: error.message }, "the engine of jobs does not answer");
    return { limitsJobs: false };
  });
  logger.info(
    { engine: settings.kind, jobNames: `${owner.name}-*` },
    "jobs run on an engine, and see what it lets them see",
  );
  const { queueTimeoutMs, heartbeatTimeoutMs } = settings;
  const times = { queueTimeoutMs, heartbeatTimeoutMs, beatMs: 1000, killGraceMs: 2000 };
  return { runner: new EngineRunner({ engine, owner, programs, times, logger }), limitsJobs };
}

/** `sharedDir` is `worker.scratchDir`. */
export function engineOf(settings: EngineConfig, owner: EngineOwner, sharedDir: string): Engine {
  switch (settings.kind) {
    case "slurm":
      return new Slurm(settings, owner);
    case "dask":
      return new Dask(settings, owner);
    case "kubernetes":
      return new Kubernetes({ ...settings, claimDir: sharedDir }, owner);
  }
}
