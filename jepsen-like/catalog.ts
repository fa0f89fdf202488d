/** All workloads, by their names on the command line. */
import { bytes } from "./bytes/run.ts";
import { dataSet } from "./data-set/run.ts";
import { leases } from "./leases/run.ts";
import { mastersWorkloads } from "./masters-workloads.ts";
import { mistakes } from "./mistakes/run.ts";
import { outside } from "./outside/run.ts";
import { progress } from "./progress/run.ts";
import { onMasters } from "./run.ts";
import { s3 } from "./s3/run.ts";
import { upgrade } from "./upgrade/run.ts";
import type { Workload } from "./workload.ts";

export const workloads: Readonly<Record<string, Workload>> = {
  creates: onMasters(mastersWorkloads.creates),
  names: onMasters(mastersWorkloads.names),
  register: onMasters(mastersWorkloads.register),
  bank: onMasters(mastersWorkloads.bank),
  queue: onMasters(mastersWorkloads.queue),
  append: onMasters(mastersWorkloads.append),
  sessions: onMasters(mastersWorkloads.sessions),
  locks: onMasters(mastersWorkloads.locks),
  "mount-locks": onMasters(mastersWorkloads["mount-locks"]),
  mounts: onMasters(mastersWorkloads.mounts),
  lineage: onMasters(mastersWorkloads.lineage),
  pipeline: onMasters(mastersWorkloads.pipeline),
  descriptors: onMasters(mastersWorkloads.descriptors),
  closes: { ...onMasters(mastersWorkloads.closes), usualFaults: ["blackout"], operations: 2000 },
  bytes,
  outside,
  "data-set": dataSet,
  leases,
  s3,
  progress,
  upgrade,
  mistakes,
};
