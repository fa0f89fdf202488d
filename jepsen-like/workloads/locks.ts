/**
 * The "locks" workload: clients contend for flock(2) and fcntl(2) locks, shared or exclusive,
 * blocking or not. Some close their session or let it expire while holding a lock. Others must then
 * get the lock, and the old holder must be rejected. See checkers/locks.ts.
 */
import { Session } from "../../src/client/session/session.ts";
import { sleep, systemClock } from "../../src/lib/clock.ts";
import { WeirError } from "../../src/lib/errors.ts";
import type { InodeId, Position, SessionId } from "../../src/lib/ids.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import type { ClientCommand } from "../../src/rpc/protocol/client-commands.ts";
import { type Done, unwrap } from "../../src/rpc/protocol/command-result.ts";
import { endless } from "../../src/rpc/inode-rules/locks.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../test/support/eventually.ts";
import {
  checkLocks,
  type LocksInput,
  type LocksOutput,
  type WantedLock,
} from "../checkers/locks.ts";
import {
  type Answer,
  type ClientOptions,
  directoryOf,
  execute,
  type MastersWorkload,
  orRefused,
  perform,
  readFrom,
} from "../masters-workload.ts";

type Options = ClientOptions<LocksInput, LocksOutput>;

/** Executes commands exactly once in a private session. */
interface Holder {
  readonly session: SessionId;
  execute(command: ClientCommand): Promise<Done & { position: number }>;
  /** Ends the session, which releases its locks. */
  end(): Promise<void>;
}

const files = ["x", "y"];
const rangeEnds = [0, 10, 20, 30];
/** Lifetime of a session without keep-alives. */
const sessionTimeoutMs = 4000;
const waitMs = 2000;
const pollMs = 20;

export const locks: MastersWorkload<LocksInput, LocksOutput> = {
  seconds: 8,
  setup: { settings: { master: { sessionTimeoutMs } } },
  isWrite: () => true,
  prepare: async (options) => {
    await eventually("the files to lock", () => inodesOf(options));
  },
  run: async (options) => {
    const inodes = await eventually("the files to lock", () => inodesOf(options));
    for (let i = 0; options.isRunning();) {
      const isSilent = options.random.below(20) === 0;
      const holder = await (isSilent ? silentHolder(options) : livelyHolder(options)).catch(
        () => undefined,
      );
      if (holder === undefined) continue;
      const stays = isSilent ? 1 : 1 + options.random.below(20);
      for (let left = stays; left > 0 && options.isRunning(); left--) {
        const hold = `${String(options.client)}-${String(i++)}`;
        // A session's last lock is released only by the end of the session.
        const stay = { hold, inodes, isLeft: left === 1, isSilent };
        if (!(await holdOnce(options, holder, stay))) break;
      }
      if (!isSilent) await holder.end();
    }
  },
  /** Check that ended sessions left no locks behind. */
  lastLook: async (options) => {
    const inodes = await eventually("the files to lock", () => inodesOf(options));
    const holder = await livelyHolder(options);
    for (const file of files) {
      for (const family of ["flock", "fcntl"] as const) {
        const hold = `last-${file}-${family}`;
        const input = { kind: "lock", hold, file, family, ...whole, isExclusive: true } as const;
        await eventually(`a last lock of ${file}`, async () => {
          const result = await lock(options, holder, { input, inode: inodes.get(file)! });
          return result.kind === "ok" && result.output.kind === "done";
        });
      }
    }
    await holder.end();
  },
  judge: checkLocks,
};

const whole = { from: 0, to: endless };

interface Stay {
  readonly hold: string;
  readonly inodes: ReadonlyMap<string, InodeId>;
  readonly isLeft: boolean;
  readonly isSilent: boolean;
}

/** Acquires, uses and releases a lock. Returns false if the session is no longer usable. */
async function holdOnce(options: Options, holder: Holder, stay: Stay): Promise<boolean> {
  const { random } = options;
  const { hold, inodes, isLeft, isSilent } = stay;
  const wanted = chooseLock(options, isSilent);
  const inode = inodes.get(wanted.file)!;
  const result = await lock(options, holder, {
    input: { kind: "lock", hold, ...wanted },
    inode,
  });
  if (result.kind !== "ok") return false;
  if (result.output.kind !== "done") return true;
  const use: ClientCommand = {
    kind: "setXattr",
    inode,
    name: `user.${hold}`,
    how: "set",
    value: Buffer.from(hold),
  };
  const remove: ClientCommand = { kind: "removeXattr", inode, name: `user.${hold}` };
  const act = (input: LocksInput, command: ClientCommand) =>
    perform(options, input, async (): Promise<Answer<LocksOutput>> => {
      const { position } = await holder.execute(command);
      return { kind: "ok", position, output: { kind: "done" } };
    });
  // A client without keep-alives uses the lock until it finds its session expired.
  const uses = isSilent ? endless : random.below(3);
  for (let i = 0; i < uses && options.isRunning(); i++) {
    for (const command of [use, remove]) {
      const used = await act({ kind: "use", hold }, command);
      if (used.kind !== "ok") return false;
    }
    if (isSilent) await sleep(sessionTimeoutMs / 4 + random.below(sessionTimeoutMs));
  }
  if (isLeft) return false;
  const { family, from, to } = wanted;
  const range = { kind: "unlock", inode, family, owner: "o", from, to } as const;
  return (await act({ kind: "unlock", hold }, range)).kind === "ok";
}

/** Returns a random lock on one of the files in `/locks`. */
export function chooseLock({ random }: Options, isSilent: boolean): WantedLock {
  const file = files[random.below(files.length)]!;
  const isExclusive = isSilent || random.below(3) > 0;
  if (random.below(2) === 0) return { file, family: "flock", isExclusive, ...whole };
  const first = random.below(rangeEnds.length - 1);
  const [from, to] = [rangeEnds[first]!, rangeEnds[first + 1 + random.below(2)] ?? endless];
  return { file, family: "fcntl", isExclusive, from, to };
}

/** Requests a lock. Half of the requests block, with a timeout. */
function lock(
  options: Options,
  holder: Holder,
  { input, inode }: { input: Extract<LocksInput, { kind: "lock" }>; inode: InodeId },
) {
  const { family, isExclusive, from, to } = input;
  const wanted = { family, owner: "o", from, to, isExclusive, process: process.pid };
  return perform(options, input, () =>
    orRefused(["Locked", "Deadlock"], async () => {
      const waits = options.random.below(2) === 0;
      const { position, wait } = await holder.execute({ kind: "lock", inode, ...wanted, waits });
      if (wait !== undefined) {
        await awaitLock(options, holder, { inode, wanted, wait });
      }
      return { kind: "ok", position, output: { kind: "done" } };
    }),
  );
}

/** @throws WeirError `Locked` if the wait timed out and was cancelled */
async function awaitLock(
  { masters, client }: Options,
  holder: Holder,
  options: {
    readonly inode: InodeId;
    readonly wanted: Omit<Extract<ClientCommand, { kind: "lock" }>, "kind" | "inode" | "waits">;
    readonly wait: Position;
  },
): Promise<void> {
  const { inode, wanted, wait } = options;
  const request = { inode, lock: { session: holder.session, ...wanted }, wait };
  const isHeld = async () =>
    (await masters.call(masterApi.testLock, request, readFrom({ client }))).isHeld;
  const untilMs = performance.now() + waitMs;
  while (performance.now() < untilMs) {
    if (await isHeld()) return;
    await sleep(pollMs);
  }
  const { hasEnded } = await holder.execute({ kind: "endLockWait", inode, wait });
  // The lock was granted before the wait was cancelled.
  if (hasEnded === true && (await isHeld())) return;
  throw new WeirError(
    "Locked",
    `Cannot lock inode ${String(inode)}: another client holds the lock`,
  );
}

async function inodesOf(options: Options): Promise<ReadonlyMap<string, InodeId> | undefined> {
  const parent = await directoryOf(options, "locks");
  if (parent === undefined) return undefined;
  const found = new Map<string, InodeId>();
  for (const name of files) {
    const { status } = await execute(options.session, {
      kind: "create",
      parent,
      name,
      fileKind: "file",
      mode: 0o666,
      uid: 0,
      gid: 0,
      target: undefined,
      lease: false,
      exclusive: false,
      writeType: "MUST_CACHE",
    });
    found.set(name, status!.inode);
  }
  return found;
}

async function livelyHolder({ masters, client }: Options): Promise<Holder> {
  const session = new Session({
    masters,
    clock: systemClock,
    logger: silentLogger,
    clientName: `jepsen-${String(client)}`,
    operationTimeoutMs: 10_000,
  });
  const id = await session.ensure();
  return {
    session: id,
    execute: async (command) => {
      const { position, results } = await session.mutate([command], { session: id });
      return { position, ...unwrap(results[0]!, `Cannot do "${command.kind}"`) };
    },
    end: () => session.close(),
  };
}

/** Returns a holder without keep-alives, whose session can expire while it holds a lock. */
async function silentHolder(options: Options): Promise<Holder> {
  const { masters, client } = options;
  const opening = { clientName: `silent-${String(client)}` };
  const { session } = await masters.call(masterApi.openSession, opening, readFrom(options));
  let sequence = 0;
  return {
    session,
    execute: async (command) => {
      sequence++;
      const under = { session, sequence, acknowledgedBelow: sequence, atomic: false };
      const { position, results } = await masters.call(
        masterApi.mutate,
        { ...under, commands: [command] },
        { deadlineMs: 10_000, idempotent: true },
      );
      return { position, ...unwrap(results[0]!, `Cannot do "${command.kind}"`) };
    },
    end: async () => undefined,
  };
}
