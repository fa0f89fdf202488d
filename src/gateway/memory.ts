/** Sets the memory limit of a gateway's process, the primary or a child. */
import type { Config } from "../lib/config/config.ts";
import { machineMemoryBytes } from "../lib/memory/limit.ts";
import { reclaimMemory } from "../lib/memory/reclaim.ts";
import { applyMemoryLimit } from "../lib/memory/settings.ts";
import { cpuLimit } from "../lib/os/cpu-limit.ts";
import { collectGarbage } from "../lib/os/gc-tuning.ts";
import { defaultProcessBytes } from "./pool/scaling.ts";

/** @throws WeirError `ConfigInvalid` as `applyMemoryLimit` */
export function limitMemory(config: Config): void {
  const machine = { cores: cpuLimit(), memoryBytes: machineMemoryBytes() };
  applyMemoryLimit(config, "gateway", defaultProcessBytes(machine));
  reclaimMemory(collectGarbage);
}
