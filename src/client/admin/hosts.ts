/** Lists and removes joined hosts. Everything requires the role `admin`. */
import { WeirError } from "../../lib/errors.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import type { JoinedHost } from "../../rpc/protocol/hosts.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";

const limits = { deadlineMs: 30_000, idempotent: true };

/** Returns all hosts, and the revision of the leader's shared files. */
export async function listHosts(
  masters: MasterConnection,
): Promise<{ hosts: JoinedHost[]; revision: number }> {
  const hosts: JoinedHost[] = [];
  for (;;) {
    const page = await masters.call(masterApi.hosts, { after: hosts.at(-1)?.name }, limits);
    hosts.push(...page.hosts);
    if (!page.more) return { hosts, revision: page.revision };
  }
}

/**
 * Takes a host's master out of the Raft group, revokes its certificates and frees its name. Returns
 * the host. It can be repeated after a failure.
 * @param options.force Remove it even if its worker has not been removed from the cluster.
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
  if (!force && host.keys.some(({ role }) => role === "worker")) {
    const { workers } = await masters.call(
      masterApi.workers,
      { consistency: "linearizable" },
      limits,
    );
    const own = workers.find(
      (each) => each.address.startsWith(`${host.address}:`) && each.state !== "gone",
    );
    if (own !== undefined) {
      throw new WeirError(
        "Busy",
        `${operation}: worker ${own.id} at its address may hold unpersisted data. Hint: first run ` +
          `weir workers drain ${own.id}, stop the host and run weir workers forget ${own.id}, or pass --force to cut it off`,
      );
    }
  }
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
