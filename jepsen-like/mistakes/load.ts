/** The users of a cluster whose operator makes mistakes. Everything they do goes into a history. */
import assert from "node:assert/strict";
import { mkdir, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { type Random, sleep } from "../../src/lib/clock.ts";
import { one } from "../faults/victims.ts";
import { duePaths } from "./checker.ts";
import type { ClientHandle } from "./client-handle.ts";
import { bytesOf, type Content, recordBytes } from "./content.ts";
import {
  type Call,
  type MistakesOperation,
  type Output,
  type Route,
  routes,
  type Step,
  type Write,
} from "./operations.ts";

/** The directories that clients write to, with the options of `weir policy set`. */
export const policies = {
  "/written-back": [],
  "/cache-only": ["--write-type", "MUST_CACHE"],
  "/one-replica": ["--write-type", "MUST_CACHE", "--write-replicas", "1"],
} as const;
const directories = Object.keys(policies);

/** Mostly records of packs, and some block files of their own. */
const sizes = [...Array<number>(8).fill(2), ...Array<number>(9).fill(40), 2500, 2500, 8400].map(
  (count) => count * recordBytes,
);
/** A search still finds a deleted record in its pack, so every round also has larger files. */
const unpackedSize = sizes.at(-1)!;
const storedFiles = 400;
const storedPerRound = 6;
const maxOpenFiles = 8;
/** How many older files a check reads, besides those of the latest mistake. */
const olderFiles = 30;
const lanes = 12;
const pauseMs = 700;
/** The time that a repaired cluster has to serve every call. */
export const recoveryMs = 60_000;

/** Fills a UFS before its cluster starts. Each file has a directory, and so a lookup, of its own. */
export async function fillUfs(root: string): Promise<MistakesOperation<Write>[]> {
  const history: MistakesOperation<Write>[] = [];
  for (let i = 0; i < storedFiles; i++) {
    const content = { path: storedPath(i), version: 1, size: 4 * recordBytes };
    await mkdir(dirname(join(root, content.path)), { recursive: true });
    await writeFile(join(root, content.path), bytesOf(content));
    const input = { kind: "write", via: "ufs", isSynced: false, ...content } as const;
    history.push(stepOf(input, process.hrtime.bigint()));
  }
  return history;
}

function storedPath(i: number): string {
  return `/stored/${i % storedFiles}/file`;
}

function stepOf<Of extends Step | Write>(input: Of, calledNs: bigint, output?: Output) {
  const result = { kind: "ok", output, position: 0 } as const;
  return { client: -1, input, result, calledNs, returnedNs: process.hrtime.bigint() };
}

interface OpenFile {
  readonly client: ClientHandle;
  readonly path: string;
}

export class Load {
  readonly history: MistakesOperation[];
  readonly #clients: readonly ClientHandle[];
  readonly #random: Random;
  /** The files that were written or read so far. Those from `#recentFrom` on are recent. */
  readonly #paths: string[] = [];
  #recentFrom = 0;
  #hasMounts = true;
  #serial = 0;
  #storedCount = 0;
  readonly #replaceable: Content[] = [];
  readonly #held: OpenFile[] = [];
  readonly #logs = new Set<OpenFile & { size: number }>();

  constructor(clients: readonly ClientHandle[], history: MistakesOperation[], random: Random) {
    this.#clients = clients;
    this.history = history;
    this.#random = random;
  }

  /** Records a step of the operator. */
  async record(step: Step, act: () => Promise<Output> | Promise<void>): Promise<void> {
    const calledNs = process.hrtime.bigint();
    this.history.push(stepOf(step, calledNs, (await act()) ?? undefined));
  }

  /** Reads and writes at a low rate, so that every step of a mistake meets calls in flight. */
  async runInBackground(signal: AbortSignal): Promise<void> {
    const running = this.#clients.map(async (client) => {
      while (!signal.aborted) {
        const via = this.#one(routes.filter((each) => each !== "mount" || this.#hasMounts));
        if (this.#paths.length === 0 || this.#random.below(3) === 0) await this.create(client, via);
        else await this.#perform(client, { kind: "read", path: this.#one(this.#paths), via });
        await sleep(pauseMs);
      }
    });
    await Promise.all(running);
  }

  /** Keeps the background calls away from the mount points, which are plain directories meanwhile. */
  async withoutMounts(remount: () => Promise<void>): Promise<void> {
    this.#hasMounts = false;
    await remount();
    this.#hasMounts = true;
  }

  /**
   * Writes to every directory by every route, replaces a file, opens files, and loads new ones from
   * the UFS. Files are written one after the other, so that their ids are dense in the log, and a
   * cluster that issues ids again is bound to hit some.
   * @throws Error if a route accepts no write
   */
  async work(): Promise<void> {
    const endMs = performance.now() + recoveryMs;
    const created: Content[] = [];
    for (const [i, directory] of [...directories, ...directories].entries()) {
      for (const via of routes) {
        const client = this.#clients[i % this.#clients.length]!;
        for (;;) {
          const { input, result } = await this.create(client, via, directory);
          if (result.kind === "ok" && created.push(input)) break;
          assert(
            result.kind === "ok" || performance.now() < endMs,
            `writes through the ${via} keep failing: ${JSON.stringify(result)}`,
          );
          await sleep(pauseMs);
        }
      }
    }
    await this.readNewStoredFiles(this.#one(this.#clients));
    const take = (from: Content[]) => from.splice(this.#random.below(from.length), 1)[0]!;
    this.#replaceable.push(take(created), take(created));
    const { path, version } = take(this.#replaceable);
    const next = { path, version: version + 1, size: this.#one(sizes) };
    await this.#write(this.#one(this.#clients), this.#one(routes), next);
    for (const via of ["mount", "mount", "sdk"] as const) await this.#hold(take(created).path, via);
    await this.#appendToLogs();
    await this.#openLog();
    for (const directory of directories.slice(1)) {
      await this.create(this.#one(this.#clients), "sdk", directory, unpackedSize);
    }
    // Leave a file whose write-back has hardly begun.
    await this.create(this.#one(this.#clients), "sdk", directories[0]);
  }

  /** Uses every open file, and reads through every route, while the calls may fail. */
  async probe(): Promise<void> {
    const reads = this.#clients.flatMap((client) =>
      [...routes, ...routes].map((via) => {
        const path = this.#one(this.#paths.slice(this.#recentFrom));
        return this.#perform(client, { kind: "read", path, via });
      }),
    );
    await Promise.all([...reads, this.#useOpenFiles()]);
  }

  /**
   * Reads the recent files and some older ones, or all files, and uses every open file.
   * @param isRepaired Whether the files that are due must be readable. Their reads are then retried.
   */
  async readFiles({ isRepaired, isAll = false }: { isRepaired: boolean; isAll?: boolean }) {
    const older = this.#paths.slice(0, this.#recentFrom);
    const chosen = older.filter(() => isAll || this.#random.below(older.length) < olderFiles);
    const paths = [...this.#paths.slice(this.#recentFrom), ...chosen].values();
    const due = duePaths(isRepaired ? this.history : [], process.hrtime.bigint());
    const endMs = performance.now() + (isRepaired ? recoveryMs : recoveryMs / 6);
    const readOne = async (path: string) => {
      const [client, via] = [this.#one(this.#clients), this.#one(routes)];
      for (;;) {
        const isLate = performance.now() > endMs;
        // In a broken cluster, each read may take its whole timeout.
        if (isLate && !due.has(path)) return;
        const call = { kind: "read", path, via, isFinal: isLate } as const;
        const { result } = await this.#perform(client, call);
        if (isLate || !due.has(path) || (result.kind === "ok" && result.output !== "absent"))
          return;
        await sleep(pauseMs);
      }
    };
    const readOn = async () => {
      for (const path of paths) await readOne(path);
    };
    await Promise.all([...Array.from({ length: lanes }, readOn), this.#useOpenFiles()]);
  }

  /** Makes the files so far count as older. */
  beginMistake(): void {
    this.#recentFrom = this.#paths.length;
  }

  async create(
    client: ClientHandle,
    via: Route,
    directory = this.#one(directories),
    size = this.#one(sizes),
  ) {
    const path = `${directory}/file-${this.#serial++}`;
    const operation = await this.#write(client, via, { path, version: 1, size });
    this.#paths.push(path);
    return operation;
  }

  /** Reads files that no master has seen yet, which gives them ids and caches them. */
  async readNewStoredFiles(client: ClientHandle): Promise<void> {
    for (let i = 0; i < storedPerRound; i++) {
      const path = storedPath(this.#storedCount++);
      this.#paths.push(path);
      const { result } = await this.#perform(client, { kind: "read", path, via: "sdk" });
      if (result.kind !== "ok") return;
    }
  }

  #write(client: ClientHandle, via: Route, { path, version, size }: Content) {
    const isSynced = this.#random.below(2) === 0;
    return this.#perform(client, { kind: "write", path, version, size, via, isSynced });
  }

  async #hold(path: string, via: "mount" | "sdk"): Promise<void> {
    const client = this.#one(this.#clients);
    const { result } = await this.#perform(client, { kind: "hold", path, via });
    if (result.kind === "ok") this.#held.push({ client, path });
    if (this.#held.length > maxOpenFiles) await this.#release(this.#held.shift()!);
  }

  async #openLog(): Promise<void> {
    const path = `${this.#one(directories)}/log-${this.#serial++}`;
    const log = { client: this.#one(this.#clients), path, size: 0 };
    this.#logs.add(log);
    await this.#append(log);
    this.#paths.push(path);
    if (this.#logs.size <= maxOpenFiles / 2) return;
    const [oldest] = this.#logs;
    this.#logs.delete(oldest!);
    await this.#release(oldest!);
  }

  async #useOpenFiles(): Promise<void> {
    const reads = this.#held.map(({ client, path }) =>
      this.#perform(client, { kind: "read", path, via: "handle" }),
    );
    await Promise.all([...reads, this.#appendToLogs()]);
  }

  async #appendToLogs(): Promise<void> {
    await Promise.all([...this.#logs].map((log) => this.#append(log)));
  }

  /** As a real program would, gives up a file after an error. */
  async #append(log: OpenFile & { size: number }): Promise<void> {
    log.size += 50 * recordBytes;
    const { client, path, size } = log;
    const { result } = await this.#perform(client, { kind: "append", path, version: 1, size });
    if (result.kind === "ok") return;
    this.#logs.delete(log);
    await this.#release(log);
  }

  async #release({ client, path }: OpenFile): Promise<void> {
    await this.#perform(client, { kind: "release", path });
  }

  async #perform<Of extends Call>(client: ClientHandle, call: Of): Promise<MistakesOperation<Of>> {
    const operation = await client.perform(call);
    this.history.push(operation);
    return operation;
  }

  #one<T>(all: readonly T[]): T {
    return one(all, this.#random);
  }
}
