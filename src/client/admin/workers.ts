/** Finds workers, and removes them from the cluster without losing data by accident. */
import { WeirError } from "../../lib/errors.ts";
import type { WorkerInfo } from "../../rpc/protocol/types/workers.ts";
import type { Replicas } from "./replicas.ts";

/** Returns the state shown for a worker: live, suspect, draining or lost. */
export function stateOf(worker: Pick<WorkerInfo, "state" | "draining" | "isSuspect">) {
  if (worker.state !== "live") return worker.state;
  return worker.isSuspect === true ? "suspect" : worker.draining === true ? "draining" : "live";
}

/**
 * Returns the first DNS label of a worker's host name, such as its pod's name. Returns undefined
 * for an IP address.
 */
export function shortNameOf({ address }: Pick<WorkerInfo, "address">): string | undefined {
  return /^([a-z][\w-]*)(\.|:\d+$)/i.exec(address)?.[1];
}

/**
 * Finds a worker by id, address, host or short name.
 * @throws WeirError `NotFound` if none matches, `InvalidArgument` if several do
 */
export function findNamedWorker(name: string, workers: readonly WorkerInfo[]): WorkerInfo {
  const exact = workers.find(({ id, address }) => String(id) === name || address === name);
  if (exact !== undefined) return exact;
  const onHost = workers.filter((each) => each.host === name || shortNameOf(each) === name);
  const [only] = onHost;
  if (only === undefined) {
    throw new WeirError(
      "NotFound",
      `Cannot find worker "${name}": no worker has this id, address or host; see weir workers ls`,
    );
  }
  if (onHost.length === 1) return only;
  const all = onHost.map((worker) => `${worker.id} (${stateOf(worker)})`).join(", ");
  throw new WeirError(
    "InvalidArgument",
    `Cannot find worker "${name}": several are on this host, use one of these ids: ${all}`,
  );
}

/**
 * Removes a lost or suspect worker. Returns the number of block files that are lost with it.
 * @throws WeirError `Busy` if it is live; `NotEmpty` without `force` if data would be lost
 */
export async function forgetWorker(
  replicas: Replicas,
  { id, state, isSuspect }: WorkerInfo,
  { force }: { readonly force: boolean },
): Promise<number> {
  const operation = `Cannot forget worker ${id}`;
  if (state === "live" && isSuspect !== true) {
    const hint = `run weir workers drain ${id}, then stop it`;
    throw new WeirError("Busy", `${operation}: it is live; ${hint}`);
  }
  const { soleReplicas } = await replicas.unpersistedOn(id);
  if (soleReplicas > 0 && !force) {
    const hint = "restart it, or accept the loss with --force";
    throw new WeirError("NotEmpty", `${operation}: ${soleReplicaText(soleReplicas)}; ${hint}`);
  }
  await replicas.forget(id);
  return soleReplicas;
}

export function soleReplicaText(count: number): string {
  const [files, verb] = count === 1 ? ["block file", "is"] : ["block files", "are"];
  return `${count.toLocaleString("en-US")} ${files} of unpersisted data ${verb} on no other live worker`;
}
