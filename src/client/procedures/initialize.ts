/** Creates a cluster from empty masters, which never do that by themselves. */
import { existsSync } from "node:fs";
import { dirname } from "node:path";
import type { Infer } from "../../lib/codec/schema.ts";
import type { Config } from "../../lib/config/config.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import { syncPath } from "../../lib/os/file-io.ts";
import { replaceFile } from "../../lib/os/private-files.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { partlyInitialized } from "../../lib/uninitialized.ts";
import { durationText } from "../../lib/units.ts";
import { readTextFile } from "../../lib/user-text.ts";
import { askMaster } from "../../rpc/leader-discovery/ask-master.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { connectMasters } from "../monitoring/cluster-view.ts";

const callMs = 10_000;

export interface InitializeOptions {
  /** How long to wait for masters that are still starting, and for the first leader. */
  readonly timeoutMs: number;
  readonly signal?: AbortSignal | undefined;
  /** Called with the reason for waiting, whenever it changes. */
  readonly onWait?: ((reason: string) => void) | undefined;
}

export interface Initialized {
  readonly clusterId: string;
  /** False if the cluster already existed, so that nothing was changed. */
  readonly isNew: boolean;
}

/** The answers of the configured masters. */
interface Survey {
  readonly masters: readonly (Infer<typeof masterApi.status.response> & { name: string })[];
  /** The reason for waiting, if some masters have not answered. */
  readonly absence: string | undefined;
}

/**
 * Initializes the cluster of `config` as its administrator, and waits for its first leader. It is
 * safe to repeat, also after an interruption. A program must not call it at every start, though: it
 * cannot tell new masters from those that lost their disks. See `initializeOnce`.
 * @throws WeirError `AlreadyExists` if only some masters have data; `ConfigInvalid` if the masters
 *   cannot form a cluster; `Unauthenticated` or `NotPermitted` without an administrator's
 *   credential; `Unavailable` after `timeoutMs`
 */
export function initializeCluster(
  config: Config,
  options: InitializeOptions,
): Promise<Initialized> {
  let isNew = false;
  let hadMembers = false;
  return pollMasters(config, options, async ({ masters, absence }, connection) => {
    const members = masters.filter(({ term }) => term > 0);
    if (members.length > 0) {
      const empty = masters.filter(({ nodeId }) => nodeId === "");
      // If the cluster has only just formed, the empty masters may have answered before that.
      if (empty.length > 0 && hadMembers) throw partlyInitialized(namesOf(members), namesOf(empty));
      hadMembers = true;
      const known = members.find(({ clusterId }) => clusterId !== "");
      if (known === undefined || empty.length > 0) return "the masters to elect a leader";
      return { clusterId: known.clusterId, isNew };
    }
    if (absence !== undefined) return absence;
    try {
      const limits = { deadlineMs: callMs, idempotent: true, signal: options.signal };
      isNew ||= (await connection.call(masterApi.initCluster, {}, limits)).isNew;
      return "the masters to elect a leader";
    } catch (error) {
      if (!hasCode(error, "Unavailable", "DeadlineExceeded")) throw error;
      return `all masters to connect (${error.message})`;
    }
  });
}

/**
 * Like `initializeCluster`, but for every start of a deployment. It writes the cluster's id to the
 * file `recordPath`, which must not be on a master's disk. Once that file exists, it only checks
 * that a master has data. After a crash before the write, the next call finds the cluster and
 * records it.
 * @throws WeirError as `initializeCluster`; `NotFound` if the recorded cluster's masters are empty
 */
export async function initializeOnce(
  config: Config,
  recordPath: string,
  options: InitializeOptions,
): Promise<Initialized> {
  if (!existsSync(recordPath)) {
    const result = await initializeCluster(config, options);
    try {
      replaceFile(recordPath, `${result.clusterId}\n`, 0o644);
      await syncPath(dirname(recordPath));
    } catch (thrown) {
      throw toWeirError(
        thrown,
        `The cluster is initialized, but cannot record it in "${recordPath}"`,
      );
    }
    return result;
  }
  const recorded = readTextFile(recordPath).trim();
  return await pollMasters(config, options, async ({ masters, absence }) => {
    const withData = masters.find(({ nodeId }) => nodeId !== "");
    if (withData !== undefined) return { clusterId: withData.clusterId || recorded, isNew: false };
    if (absence !== undefined) return absence;
    throw new WeirError(
      "NotFound",
      `Cannot find the cluster ${recorded}, which "${recordPath}" records: all masters have lost ` +
        "their data. Hint: weir backup restore, or weir cluster init for a new, empty cluster",
    );
  });
}

/** Surveys the masters until `advance` returns a result instead of a reason for waiting. */
async function pollMasters(
  config: Config,
  { timeoutMs, signal, onWait }: InitializeOptions,
  advance: (survey: Survey, connection: MasterConnection) => Promise<Initialized | string>,
): Promise<Initialized> {
  const connection = connectMasters(config);
  const retry = new Retry(policies.poll, { signal, timeoutMs });
  try {
    for (let reported: string | undefined; ;) {
      const result = await advance(await survey(connection, config), connection);
      if (typeof result !== "string") return result;
      if (result !== reported) onWait?.(result);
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

async function survey(connection: MasterConnection, config: Config): Promise<Survey> {
  const answers = await Promise.all(
    connection.each.map(async (master, i) => ({
      name: config.masters[i]!.name,
      status: await askMaster(master, masterApi.status, { exact: false }, callMs),
    })),
  );
  const failures = answers.flatMap(({ name, status }) =>
    status instanceof Error ? { name, error: status } : [],
  );
  const isRefused = failures.every(({ error }) =>
    hasCode(error, "Unauthenticated", "NotPermitted"),
  );
  // A single master may be misconfigured, which must not stop a cluster that exists.
  if (isRefused && failures.length === answers.length) throw failures[0]!.error;
  return {
    masters: answers.flatMap(({ name, status }) =>
      status instanceof Error ? [] : { ...status, name },
    ),
    absence:
      failures[0] && `${namesOf(failures).join(", ")} to start (${failures[0].error.message})`,
  };
}

function namesOf(masters: readonly { name: string }[]): string[] {
  return masters.map(({ name }) => name);
}
