/**
 * Detects masters that are down, silent, starved of CPU or have disk problems. Each master examines
 * itself, and the leader collects the results. A master exits on an I/O error, so it is then down.
 */
import { statfs } from "node:fs/promises";
import { type Clock, waitAtMost } from "../../lib/clock.ts";
import type { Config } from "../../lib/config/config.ts";
import { silentLogger } from "../../lib/logger.ts";
import { cpuStarvation, cpuUse } from "../../lib/os/cpu-starvation.ts";
import { ageText } from "../../lib/units.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { askMaster, isDown } from "../../rpc/leader-discovery/ask-master.ts";
import type { MemberStatus } from "../../raft/host/members.ts";
import { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import {
  failedMaster,
  failingAudit,
  isWarning,
  newProblem,
  type Problem,
} from "../../rpc/protocol/problems.ts";
import type { Credentials } from "../../security/tls/credentials.ts";
import { starvedMaster } from "./starvation.ts";

const peerTimeoutMs = 1000;
/** A master that still answers Raft heartbeats gets longer, because it may be starved. */
const activePeerTimeoutMs = 3000;
const statfsTimeoutMs = 300;
/** A journal write that takes this long indicates a failing disk. */
const hungWriteMs = 10_000;

interface MasterChecksOptions {
  readonly name: string;
  readonly config: Config;
  readonly raft: { members(): readonly MemberStatus[] };
  readonly journal: { oldestWriteAgeMs(): number };
  readonly audit: { readonly failure: string | undefined };
  readonly credentials: Credentials | undefined;
  readonly clock: Clock;
}

export class MasterChecks {
  readonly #options: MasterChecksOptions;
  readonly #peers: MasterConnection;
  /**
   * The statfs call in flight. Concurrent checks share it, so that a hung disk blocks only one
   * thread of the I/O pool.
   */
  #measuring: Promise<void> | undefined;
  #measured: Problem[] = [];

  constructor(options: MasterChecksOptions) {
    const { config, credentials, clock } = options;
    const masters = config.masters.map(({ host, rpcPort }) => ({ host, port: rpcPort }));
    this.#options = options;
    this.#peers = new MasterConnection({ masters, credentials, clock, logger: silentLogger });
    // Starts the measurement.
    cpuUse();
  }

  /** Returns the problems of this master's disk, audit log and CPU. */
  async own(): Promise<Problem[]> {
    const { name, audit } = this.#options;
    const [problems, use] = [[...(await this.#diskProblems())], cpuStarvation()];
    if (audit.failure !== undefined) problems.push(failingAudit(`master ${name}`, audit.failure));
    return use === undefined ? problems : [...problems, starvedMaster(name, use)];
  }

  async #diskProblems(): Promise<Problem[]> {
    const ageMs = this.#options.journal.oldestWriteAgeMs();
    if (ageMs >= hungWriteMs) {
      return [this.#failingDisk(`a write has been waiting for ${ageText(ageMs)}`)];
    }
    this.#measuring ??= this.#measure().then((problems) => {
      this.#measured = problems;
      this.#measuring = undefined;
    });
    await waitAtMost(statfsTimeoutMs, this.#measuring, this.#options.clock);
    return this.#measured;
  }

  /** Returns the problems of all masters within three seconds. Call it on the leader. */
  async all(): Promise<Problem[]> {
    const { raft, name } = this.#options;
    const found = raft.members().map((each) => (each.name === name ? this.own() : this.#ask(each)));
    return (await Promise.all(found)).flat();
  }

  async close(): Promise<void> {
    this.#peers.close();
  }

  async #ask({ nodeId, name, host, rpcPort, raftPort }: MemberStatus): Promise<Problem[]> {
    const { raft, clock } = this.#options;
    const address = `${host}:${rpcPort}`;
    const retry = new Retry(policies.localPoll, { clock, timeoutMs: peerTimeoutMs });
    const isSilent = () =>
      raft.members().some((each) => each.nodeId === nodeId && each.isActive === false);
    const peer = this.#peers.at(address);
    const timeoutMs = isSilent() ? peerTimeoutMs : activePeerTimeoutMs;
    const response = peer && (await askMaster(peer, masterApi.ownProblems, {}, timeoutMs));
    if (response === undefined || response instanceof Error) {
      if (!isSilent()) return [];
      return [failedMaster(name, address, { error: response, isDown: isDown(response) })];
    }
    const own = [...response.problems];
    if (!own.every(isWarning)) return own;
    // A master that has just started or stalled needs a moment to answer a Raft heartbeat.
    while (isSilent() && (await retry.again()));
    if (!isSilent()) return own;
    return [
      ...own,
      newProblem({
        kind: "unresponsiveMaster",
        message: `Master ${name} at ${address} is running, but does not follow the leader`,
        hint:
          `Read its log, and check that the masters can reach its port ${raftPort}. ` +
          `If it has lost its data, run: weir cluster replace ${name}`,
      }),
    ];
  }

  async #measure(): Promise<Problem[]> {
    const { dataDir, reservedDiskBytes } = this.#options.config.master;
    try {
      const { bavail, bsize, files, ffree } = await statfs(dataDir);
      if (files > 0 && ffree === 0) return [this.#fullDisk("it has no free inodes")];
      if (bavail * bsize >= reservedDiskBytes) return [];
      return [this.#fullDisk("less than master.reservedDiskBytes is free")];
    } catch (error) {
      const { code = "an error" } = error as NodeJS.ErrnoException;
      return [this.#failingDisk(`access to master.dataDir fails with ${code}`)];
    }
  }

  #fullDisk(reason: string): Problem {
    return newProblem({
      kind: "fullDisk",
      message: `The disk of master ${this.#options.name} is full: ${reason}`,
      hint: "Free space on the file system of its master.dataDir, but delete nothing in that directory",
    });
  }

  #failingDisk(reason: string): Problem {
    const { name } = this.#options;
    return newProblem({
      kind: "failingDisk",
      message: `The disk of master ${name} is failing: ${reason}`,
      hint: `Check the disk with dmesg. After replacing it, run: weir cluster replace ${name}`,
    });
  }
}
