/** The workloads of client-process.ts, by their names on the command line. */
import { append } from "./workloads/append.ts";
import { bank } from "./workloads/bank.ts";
import { closes } from "./workloads/closes.ts";
import { creates } from "./workloads/creates.ts";
import { descriptors } from "./workloads/descriptors.ts";
import { lineage } from "./workloads/lineage.ts";
import { locks } from "./workloads/locks.ts";
import { mountLocks } from "./workloads/mount-locks.ts";
import { mounts } from "./workloads/mounts.ts";
import { names } from "./workloads/names.ts";
import { pipeline } from "./workloads/pipeline.ts";
import { queue } from "./workloads/queue.ts";
import { register } from "./workloads/register.ts";
import { sessions } from "./workloads/sessions.ts";

export const mastersWorkloads = {
  creates,
  names,
  register,
  bank,
  queue,
  append,
  sessions,
  locks,
  "mount-locks": mountLocks,
  mounts,
  lineage,
  pipeline,
  descriptors,
  closes,
};

export type MastersWorkloadName = keyof typeof mastersWorkloads;
