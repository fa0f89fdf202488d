/**
 * Lists the cluster's processes and reads their diagnostics. Masters and workers are called
 * directly, and gateways and mounts through a master. Nothing here needs a quorum.
 */
import pMap from "p-map";
import type { Infer } from "../../lib/codec/schema.ts";
import type { Config } from "../../lib/config/config.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { LogLevel } from "../../lib/log-buffer.ts";
import { silentLogger } from "../../lib/logger.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { processApi, type ProcessEntry } from "../../rpc/protocol/process-api.ts";
import { RpcClient } from "../../rpc/tcp/client.ts";
import type { Method } from "../../rpc/tcp/method.ts";
import type { AuditCategory } from "../../security/audit-log.ts";
import { type AuditRecord, auditRecordsOf, type LogRecord, logRecordOf } from "./log-records.ts";
import { isRefusal, type ListedProcess, listProcesses } from "./process-list.ts";

export type ProcessInfo = Infer<typeof processApi.processInfo.response> & {
  /**
   * How far the process's clock is ahead of ours (negative if behind). This is a conservative
   * figure: any difference that network delay could explain is left out.
   */
  readonly clockSkewMs: number;
};

export type ProcessCredentials = Infer<typeof processApi.processCredentials.response>;

export interface Setting {
  /** A dotted key, such as `worker.jobSlots`. */
  readonly key: string;
  readonly value: unknown;
  readonly isDefault: boolean;
}

export interface LogPage {
  /** The log records, oldest first. */
  readonly records: LogRecord[];
  /** Pass this as `after` to get the next log lines. It stays valid if the process restarts. */
  readonly cursor: string;
  /** Number of log lines that were missed because the process had already discarded them. */
  readonly dropped: number;
  readonly level: LogLevel;
}

/** An entry from `list`, an id, or an unambiguous prefix of an id. */
export type ProcessRef = ListedProcess | string;

const callDeadlineMs = 5000;
const defaultLimit = 200;
const auditConcurrency = 32;

/**
 * Except for `list` and `find`, the methods are for admins. They throw `NotPermitted` for other
 * callers, `NotFound` for an unknown process, and `Unavailable` for one that is down.
 */
export class Processes {
  readonly #masters: MasterConnection;
  readonly #config: Pick<Config, "masters">;

  constructor(masters: MasterConnection, config: Pick<Config, "masters">) {
    this.#masters = masters;
    this.#config = config;
  }

  /** Lists masters, workers, gateways and mounts, in that order. Tolerates a down cluster. */
  list(deadlineMs = 2000): Promise<ListedProcess[]> {
    return listProcesses(this.#masters, this.#config, deadlineMs);
  }

  /** @throws WeirError `NotFound`; `InvalidArgument` for an ambiguous prefix */
  async find(process: ProcessRef): Promise<ListedProcess> {
    if (typeof process !== "string") return process;
    const all = await this.list();
    const exact = all.find(({ id }) => id === process);
    // Only gateways and mounts match by id prefix, so that `worker-1` never selects `worker-12`.
    const isPrefixOf = ({ id, kind }: ProcessEntry) =>
      process === kind || (isRelayed(kind) && id.startsWith(process));
    const matches = exact ? [exact] : all.filter(isPrefixOf);
    if (matches.length === 1) return matches[0]!;
    const operation = `Cannot find process ${JSON.stringify(process)}`;
    const ids = (matches.length > 0 ? matches : all).map(({ id }) => id).join(", ");
    if (matches.length > 0) {
      throw new WeirError("InvalidArgument", `${operation}: it could be any of ${ids}`);
    }
    if (all.some(({ isUp }) => isUp)) {
      throw new WeirError("NotFound", `${operation}: the cluster has ${ids}`);
    }
    throw new WeirError("Unavailable", `${operation}: no master responds`);
  }

  async info(process: ProcessRef): Promise<ProcessInfo> {
    const found = await this.find(process);
    const sentMs = Date.now();
    const info = await this.#call(found, processApi.processInfo, {});
    const nearestMs = Math.max(sentMs, Math.min(Date.now(), info.wallClockMs));
    return { ...info, clockSkewMs: info.wallClockMs - nearestMs };
  }

  /** Makes a process read its credential files again, and identifies their content. */
  credentials(process: ProcessRef): Promise<ProcessCredentials> {
    return this.#call(process, processApi.processCredentials, {});
  }

  /** Returns the effective configuration, with secrets redacted. */
  async config(process: ProcessRef): Promise<Setting[]> {
    const { settings } = await this.#call(process, processApi.processConfig, {});
    return settings.map(({ key, json, isDefault }) => {
      return { key, value: JSON.parse(json) as unknown, isDefault };
    });
  }

  /** Returns up to `limit` (default: 200) log lines after a cursor, or else the newest ones. */
  async logs(
    process: ProcessRef,
    { after, limit = defaultLimit }: { after?: string | undefined; limit?: number } = {},
  ): Promise<LogPage> {
    const { lines, ...page } = await this.#call(process, processApi.processLogs, { after, limit });
    return { records: lines.map(logRecordOf), ...page };
  }

  /** Changes the log level until the process restarts. The change is audited. */
  async setLogLevel(process: ProcessRef, level: LogLevel): Promise<void> {
    await this.#call(process, processApi.setLogLevel, { level });
  }

  /** Returns the metrics in Prometheus's text format. */
  async metrics(process: ProcessRef): Promise<string> {
    return (await this.#call(process, processApi.processMetrics, {})).text;
  }

  /** Returns the newest audit records of one server, or else of all, oldest first. */
  async audit(
    options: { process?: ProcessRef | undefined; category?: AuditCategory; limit?: number } = {},
  ): Promise<{ records: AuditRecord[]; unreachable: string[] }> {
    const { process, category = "admin", limit = defaultLimit } = options;
    const servers =
      process === undefined
        ? (await this.list()).filter(({ kind }) => !isRelayed(kind))
        : [await this.find(process)];
    const tailOf = async (server: ListedProcess) => {
      if (process === undefined && !server.isUp) return undefined;
      try {
        const { lines } = await this.#call(server, processApi.auditTail, { category, limit });
        return auditRecordsOf(server.id, lines);
      } catch (error) {
        if (isRefusal(error)) throw error;
        return undefined;
      }
    };
    const tails = await pMap(servers, tailOf, { concurrency: auditConcurrency });
    const records = tails.flatMap((tail) => tail ?? []);
    return {
      records: records.sort((a, b) => Date.parse(a.time) - Date.parse(b.time)).slice(-limit),
      unreachable: servers.filter((_, index) => tails[index] === undefined).map(({ id }) => id),
    };
  }

  async #call<Q, S>(process: ProcessRef, method: Method<Q, S>, request: NoInfer<Q>): Promise<S> {
    const { id, kind, rpcAddress } = await this.find(process);
    const shared = kind === "worker" ? undefined : this.#masters.at(rpcAddress);
    const { credentials } = this.#masters;
    const serverRole = kind === "worker" ? kind : "master";
    const client =
      shared ?? RpcClient.at(rpcAddress, { credentials, serverRole, logger: silentLogger });
    const addressed = { ...request, process: isRelayed(kind) ? id : undefined };
    try {
      return await client.call(method, addressed, { deadlineMs: callDeadlineMs });
    } catch (cause) {
      // Report an authentication failure as `Unavailable` too. The masters have accepted our
      // credential, so the fault lies with the target process, whose certificate may have expired.
      if (!hasCode(cause, "Unavailable", "DeadlineExceeded", "Unauthenticated")) throw cause;
      const { message, outcome } = cause;
      throw new WeirError("Unavailable", `Cannot reach ${id}: ${message}`, { cause, outcome });
    } finally {
      if (shared === undefined) client.close();
    }
  }
}

function isRelayed(kind: ProcessEntry["kind"]): boolean {
  return kind === "gateway" || kind === "mount";
}
