/** Sets up the runner that submits jobs to Slurm, Dask or Kubernetes (`worker.engine`). */
import { createHash } from "node:crypto";
import { basename, dirname } from "node:path";
import type { EngineConfig } from "../../lib/config/engine-config.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Confinement } from "../../lineage/sandbox/confinement.ts";
import { Dask } from "../../lineage/engines/dask.ts";
import type { Engine, EngineOwner } from "../../lineage/engines/engine.ts";
import { EngineRunner } from "../../lineage/engines/engine-runner.ts";
import { Kubernetes } from "../../lineage/engines/kubernetes.ts";
import { Slurm } from "../../lineage/engines/slurm.ts";
import type { JobRunner } from "../../lineage/runner.ts";

export interface EngineOptions extends Pick<Confinement, "user" | "programs"> {
  /** A child of `worker.scratchDir` whose name is unique to this worker. */
  readonly scratchDir: string;
  readonly logger: Logger;
}

/**
 * Connects to the engine and cancels this worker's leftover jobs. An unreachable engine does not
 * block startup, because the worker's data may be needed.
 * @throws WeirError `ConfigInvalid` if no job could run with these settings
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
      'Cannot use "worker.engine": its nodes would run jobs as root; set "worker.jobUser" to an unprivileged user',
    );
  }
  const engine = engineOf(settings, owner, dirname(scratchDir));
  const { limitsJobs } = await engine.open().catch((error: unknown) => {
    if (!hasCode(error, "Unavailable")) throw error;
    logger.warn({ reason: error.message }, "the job engine is unreachable");
    // Kubernetes always enforces CPU and memory limits. Whether Slurm does depends on its
    // configuration, which is unknown while it is unreachable.
    return { limitsJobs: settings.kind === "kubernetes" };
  });
  logger.info(
    { engine: settings.kind, jobNames: `${owner.name}-*` },
    "jobs run on an external engine, which controls their isolation",
  );
  const { queueTimeoutMs, heartbeatTimeoutMs } = settings;
  const times = { queueTimeoutMs, heartbeatTimeoutMs, beatMs: 1000, killGraceMs: 2000 };
  return { runner: new EngineRunner({ engine, owner, programs, times, logger }), limitsJobs };
}

/** Creates the configured engine's client. `sharedDir` is `worker.scratchDir`. */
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
