/** Lists the cluster's processes by querying every master and merging the responses. */
import type { Config } from "../../lib/config/config.ts";
import { hasCode } from "../../lib/errors.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { ProcessEntry } from "../../rpc/protocol/process-api.ts";

export interface ListedProcess extends ProcessEntry {
  /**
   * Where to send diagnostic requests for this process. Masters and workers serve them directly.
   * For a gateway or mount, this is the address of a master that forwards them.
   */
  readonly rpcAddress: string;
}

const kinds = ["master", "worker", "gateway", "mount"];

/** @throws WeirError `Unauthenticated` or `NotPermitted` if the masters refuse the credential */
export async function listProcesses(
  masters: MasterConnection,
  config: Pick<Config, "masters">,
  deadlineMs: number,
): Promise<ListedProcess[]> {
  const responses: { via: string; appliedIndex: number; processes: readonly ProcessEntry[] }[] = [];
  const failures: unknown[] = [];
  const asked = new Set<string>();
  const ask = async (name: string, via: string): Promise<void> => {
    if (asked.has(name)) return;
    asked.add(name);
    const response = await masters
      .at(via)
      ?.call(masterApi.processes, {}, { deadlineMs })
      .catch((error: unknown) => void failures.push(error));
    if (response === undefined) return;
    responses.push({ via, ...response });
    // Also query the masters named in the response, which the local configuration may not list.
    const members = response.processes.filter(({ kind }) => kind === "master");
    await Promise.all(members.map(({ id, address }) => ask(id, address)));
  };
  await Promise.all(
    config.masters.map(({ name, host, rpcPort }) => ask(name, `${host}:${rpcPort}`)),
  );
  if (responses.length === 0) {
    if (failures.some(isRefusal)) throw failures.find(isRefusal);
    return config.masters.map(({ name: id, host, rpcPort }) => {
      const address = `${host}:${rpcPort}`;
      const kind = "master";
      return { id, kind, host, address, rpcAddress: address, metricsUrl: undefined, isUp: false };
    });
  }

  responses.sort((a, b) => b.appliedIndex - a.appliedIndex);
  const merged = new Map<string, ListedProcess>();
  for (const [rank, { via, processes }] of responses.entries()) {
    for (const entry of processes) {
      const { id, kind, isUp, address } = entry;
      const known = merged.get(id);
      const isServer = kind === "master" || kind === "worker";
      // Ignore masters and workers that the most up-to-date response does not list. Replace an
      // existing entry only if it says "down" and this one says "up".
      if (known === undefined ? isServer && rank > 0 : known.isUp || !isUp) continue;
      merged.set(id, { ...entry, rpcAddress: kind === "worker" || !isUp ? address : via });
    }
  }
  return [...merged.values()].sort(
    (a, b) =>
      kinds.indexOf(a.kind) - kinds.indexOf(b.kind) ||
      a.id.length - b.id.length ||
      (a.id < b.id ? -1 : 1),
  );
}

export function isRefusal(error: unknown): boolean {
  return hasCode(error, "Unauthenticated", "NotPermitted");
}
