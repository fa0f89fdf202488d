/** Creates a cluster from empty masters, which never do that by themselves. */
import type { Config } from "../../lib/config/config.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { partlyInitialized } from "../../lib/uninitialized.ts";
import { durationText } from "../../lib/units.ts";
import { askMaster } from "../../rpc/leader-discovery/ask-master.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { connectMasters } from "../monitoring/cluster-view.ts";

const callMs = 10_000;

export interface InitializeOptions {
  /** How long to wait for masters that are still starting, and for the first leader. */
  readonly timeoutMs: number;
  readonly signal?: AbortSignal | undefined;
  /** Called with the reason why initialization cannot start yet, whenever it changes. */
  readonly onWait?: ((reason: string) => void) | undefined;
}

export interface Initialized {
  readonly clusterId: string;
  /** False if the cluster already existed, so that nothing was changed. */
  readonly isNew: boolean;
}

/**
 * Initializes the cluster of `config` as its administrator, and waits for its first leader. It is
 * safe to repeat, also after an interruption. A program must not call it at every start, though: it
 * cannot tell new masters from those that lost their disks. Record the result, and call it only
 * while there is no record.
 * @throws WeirError `AlreadyExists` if only some masters have data; `ConfigInvalid` if the masters
 *   cannot form a cluster; `Unauthenticated` or `NotPermitted` without an administrator's
 *   credential; `Unavailable` after `timeoutMs`
 */
export async function initializeCluster(
  config: Config,
  { timeoutMs, signal, onWait }: InitializeOptions,
): Promise<Initialized> {
  const connection = connectMasters(config);
  let isNew = false;
  let hadMembers = false;
  /** Returns the result, or the reason for waiting. */
  const advance = async (): Promise<Initialized | string> => {
    const answers = await Promise.all(
      connection.each.map(async (master, i) => ({
        name: config.masters[i]!.name,
        status: await askMaster(master, masterApi.status, { exact: false }, callMs),
      })),
    );
    const failures = answers.flatMap(({ name, status }) =>
      status instanceof Error ? { name, error: status } : [],
    );
    const refusal = failures.find(({ error }) => hasCode(error, "Unauthenticated", "NotPermitted"));
    if (refusal !== undefined) throw refusal.error;
    const masters = answers.flatMap(({ name, status }) =>
      status instanceof Error ? [] : { ...status, name },
    );
    const members = masters.filter(({ term }) => term > 0);
    if (members.length > 0) {
      const empty = masters.filter(({ nodeId }) => nodeId === "");
      if (empty.length > 0) {
        // If the cluster has only just formed, the empty masters may have answered before that.
        if (hadMembers) throw partlyInitialized(namesOf(members), namesOf(empty));
        hadMembers = true;
        return await advance();
      }
      const known = members.find(({ clusterId }) => clusterId !== "");
      return known === undefined ? "the first election" : { clusterId: known.clusterId, isNew };
    }
    if (failures.length > 0) {
      return `${namesOf(failures).join(", ")} to start (${failures[0]!.error.message})`;
    }
    try {
      const options = { deadlineMs: callMs, idempotent: true, signal };
      isNew ||= (await connection.call(masterApi.initCluster, {}, options)).isNew;
      return "the masters to save the member list";
    } catch (error) {
      if (!hasCode(error, "Unavailable", "DeadlineExceeded")) throw error;
      return `all masters to connect (${error.message})`;
    }
  };
  const retry = new Retry(policies.poll, { signal, timeoutMs });
  try {
    for (let reported: string | undefined; ; ) {
      const result = await advance();
      if (typeof result !== "string") return result;
      if (!isNew && result !== reported) onWait?.(result);
      reported = result;
      if (await retry.again()) continue;
      signal?.throwIfAborted();
      throw new WeirError(
        "Unavailable",
        `Cannot initialize the cluster: waited ${durationText(timeoutMs)} for ${result}. ` +
          "All listed masters must be running; check their logs, then try again",
      );
    }
  } finally {
    connection.close();
  }
}

function namesOf(masters: readonly { name: string }[]): string[] {
  return masters.map(({ name }) => name);
}
