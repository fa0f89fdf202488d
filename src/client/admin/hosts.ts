/** Lists and removes joined hosts. Everything requires the role `admin`. */
import { pagesOf } from "../../lib/collections/pages.ts";
import { WeirError } from "../../lib/errors.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import type { JoinedHost } from "../../rpc/protocol/hosts.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { soleReplicaText } from "./workers.ts";

const limits = { deadlineMs: 30_000, idempotent: true };

/** Returns all hosts, and the revision of the leader's shared files. */
export async function listHosts(
  masters: MasterConnection,
): Promise<{ hosts: JoinedHost[]; revision: number }> {
  const pages = await Array.fromAsync(hostPages(masters));
  return { hosts: pages.flatMap(({ hosts }) => hosts), revision: pages.at(-1)!.revision };
}

/** Like `listHosts`, a page at a time. */
export function hostPages(masters: MasterConnection) {
  return pagesOf(
    (after?: string) => masters.call(masterApi.hosts, { after }, limits),
    ({ hosts, more }) => (more ? hosts.at(-1)!.name : undefined),
  );
}

/**
 * Takes a host's master out of the Raft group, revokes its certificates and frees its name. Returns
 * the host. Its worker is forgotten if it has stopped and no data is lost with it. It can be repeated
 * after a failure.
 * @param options.force Remove it even if its worker is live, or has the only replica of some data.
 * @throws WeirError `NotFound`; `InvalidArgument` for the caller's own host; `Busy`
 */
export async function removeHost(
  masters: MasterConnection,
  name: string,
  { force = false }: { readonly force?: boolean | undefined },
): Promise<JoinedHost> {
  const operation = `Cannot remove host "${name}"`;
  const host = (await listHosts(masters)).hosts.find((each) => each.name === name);
  if (host === undefined) {
    throw new WeirError("NotFound", `${operation}: there is no such host. Hint: see weir host ls`);
  }
  if (host.keys.some(({ id }) => id === masters.credentials?.certificateId)) {
    const hint = "Hint: run this on another master";
    throw new WeirError("InvalidArgument", `${operation}: you are using its certificate. ${hint}`);
  }
  if (!force) await requireIdleWorkers(masters, name, operation);
  const { members } = await masters.call(masterApi.clusterMembers, {}, limits);
  if (
    host.keys.some(({ role }) => role === "master") &&
    members.some((each) => each.name === name)
  ) {
    await masters.call(masterApi.removeMember, { name }, { ...limits, deadlineMs: 60_000 });
  }
  await masters.call(masterApi.removeHost, { name }, limits);
  return host;
}

/** Throws `Busy` unless `weir workers forget` would accept each of the host's workers. */
async function requireIdleWorkers(
  masters: MasterConnection,
  ofHost: string,
  operation: string,
): Promise<void> {
  const request = { consistency: "linearizable", ofHost } as const;
  const { workers } = await masters.call(masterApi.workers, request, limits);
  for (const { id, state, isSuspect } of workers) {
    if (state === "live" && isSuspect !== true) {
      throw new WeirError(
        "Busy",
        `${operation}: its worker ${id} is live, and may hold unpersisted data. Hint: run weir workers drain ${id}, ` +
          "stop the host, and retry once weir workers ls no longer shows it as live. Or pass --force to cut it off",
      );
    }
    const { soleReplicas } = await masters.call(masterApi.unpersistedOn, { worker: id }, limits);
    if (soleReplicas === 0) continue;
    throw new WeirError(
      "Busy",
      `${operation}: on its worker ${id}, ${soleReplicaText(soleReplicas)}. Hint: start the host and ` +
        `run weir workers drain ${id}, or accept the loss with weir workers forget ${id} --force`,
    );
  }
}
