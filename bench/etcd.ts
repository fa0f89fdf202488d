/**
 * The peer of `metadata` and `failover`: three etcd members on this machine (Debian's etcd-server).
 * Throughput is measured by etcd's own load generator (`etcdctl check perf`).
 */
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { freePorts } from "../test/support/free-ports.ts";

export interface EtcdFigures {
  /** Puts per second over 60 s with 1,000 clients, each write synced by a majority. */
  readonly writesPerSecond: number;
  readonly slowestMs: number;
}

/** The rate limit of `--load=xl`. A result at this limit would understate etcd. */
const capPerSecond = 15_000;

/** @throws Error when etcd is missing, fails, or ran into its load generator's cap */
export function measureEtcd(): Promise<EtcdFigures> {
  return withEtcd([], async (members) => {
    const endpoints = `--endpoints=${members.map(({ url }) => url).join(",")}`;
    const report = await etcdctl([endpoints, "check", "perf", "--load=xl"], 120_000);
    const writesPerSecond = Number(/hroughput (?:is|too low:) (\d+)/.exec(report)?.[1]);
    const slowest = Number(/lowest request took (?:too long: )?([\d.]+)/.exec(report)?.[1]);
    if (!Number.isFinite(writesPerSecond)) {
      throw new Error(`Cannot read the report of "etcdctl check perf": ${report}`);
    }
    if (writesPerSecond > 0.99 * capPerSecond) {
      throw new Error(
        `Cannot compare with etcd: its load generator stopped at its cap (${writesPerSecond}/s)`,
      );
    }
    return { writesPerSecond, slowestMs: slowest * 1000 };
  });
}

/**
 * Sends a signal to the leader of a new, idle cluster. Returns the time in ms until a follower
 * acknowledges a write. A write starts every 10 ms, so that no client timeout adds to the result.
 */
export function etcdFailoverMs(
  signal: "SIGKILL" | "SIGSTOP",
  timers: { readonly heartbeatMs: number; readonly electionMs: number },
): Promise<number> {
  const flags = [
    `--heartbeat-interval=${timers.heartbeatMs}`,
    `--election-timeout=${timers.electionMs}`,
  ];
  return withEtcd(flags, async (members) => {
    const timeout = AbortSignal.timeout(30_000);
    const post = (url: string, body: object) =>
      fetch(url, { method: "POST", body: JSON.stringify(body), signal: timeout });
    const leads = await Promise.all(
      members.map(async ({ url }) => {
        const response = await post(`${url}/v3/maintenance/status`, {});
        const { leader, header } = (await response.json()) as {
          leader: string;
          header: { member_id: string };
        };
        return leader === header.member_id;
      }),
    );
    const { url } = members[leads.indexOf(false)]!;
    const startMs = performance.now();
    members[leads.indexOf(true)]!.process.kill(signal);
    const endsMs: number[] = [];
    while (endsMs.length === 0) {
      await sleep(10, undefined, { signal: timeout });
      post(`${url}/v3/kv/put`, { key: btoa("key") }).then(
        ({ ok }) => ok && endsMs.push(performance.now()),
        () => undefined,
      );
    }
    return endsMs[0]! - startMs;
  });
}

async function withEtcd<T>(
  flags: readonly string[],
  use: (members: readonly { process: ChildProcess; url: string }[]) => Promise<T>,
): Promise<T> {
  const directory = await mkdtemp(join(tmpdir(), "weir-bench-etcd-"));
  const members: ChildProcess[] = [];
  try {
    const ports = await freePorts(6);
    const peers = [0, 1, 2].map((i) => `http://127.0.0.1:${ports[2 * i]!}`);
    const clients = [0, 1, 2].map((i) => `http://127.0.0.1:${ports[2 * i + 1]!}`);
    const cluster = peers.map((url, i) => `m${i}=${url}`).join(",");
    for (const i of [0, 1, 2]) {
      const member = spawn(
        "etcd",
        [
          ...["--name", `m${i}`, "--data-dir", join(directory, `m${i}`)],
          ...["--listen-peer-urls", peers[i]!, "--initial-advertise-peer-urls", peers[i]!],
          ...["--listen-client-urls", clients[i]!, "--advertise-client-urls", clients[i]!],
          ...["--initial-cluster", cluster, "--initial-cluster-state", "new"],
          ...flags,
        ],
        // Before version 3.5, etcd starts on arm64 only with this variable.
        { stdio: "ignore", env: { ...process.env, ETCD_UNSUPPORTED_ARCH: "arm64" } },
      );
      member.on("error", () => undefined);
      members.push(member);
    }
    const endpoints = `--endpoints=${clients.join(",")}`;
    await etcdctl([endpoints, "--command-timeout=30s", "--dial-timeout=30s", "put", "ready", "1"]);
    return await use(members.map((process, i) => ({ process, url: clients[i]! })));
  } finally {
    for (const member of members) {
      if ((member.exitCode ?? member.signalCode) === null && member.pid !== undefined) {
        member.kill("SIGKILL");
        await once(member, "exit");
      }
    }
    await rm(directory, { recursive: true, force: true });
  }
}

async function etcdctl(args: readonly string[], timeout = 60_000): Promise<string> {
  try {
    const environment = { ...process.env, ETCDCTL_API: "3" };
    const { stdout } = await promisify(execFile)("etcdctl", args, { env: environment, timeout });
    return stdout;
  } catch (error) {
    const failed = error as { stdout?: string; stderr?: string };
    // "check perf" exits with 1 if it misses its target rate. The result is still valid.
    if (failed.stdout?.includes("hroughput")) return failed.stdout;
    throw new Error(`Cannot run etcdctl ${args.join(" ")}: ${failed.stderr ?? String(error)}`, {
      cause: error,
    });
  }
}
