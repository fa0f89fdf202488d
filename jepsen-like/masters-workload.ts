/**
 * The interface and shared code of workloads whose clients have a session with the masters. Each
 * client is a separate process (client-process.ts).
 */
import type { Session } from "../src/client/session/session.ts";
import { type ErrorCode, hasCode, knownCode, WeirError } from "../src/lib/errors.ts";
import { type InodeId, rootInodeId } from "../src/lib/ids.ts";
import type { ClientCommand } from "../src/rpc/protocol/client-commands.ts";
import { masterApi } from "../src/rpc/protocol/master-api.ts";
import type {
  CallOptions,
  MasterConnection,
} from "../src/rpc/leader-discovery/master-connection.ts";
import type { Method } from "../src/rpc/tcp/method.ts";
import type { FileStatus } from "../src/rpc/protocol/namespace.ts";
import type { ClientStart } from "./client-start.ts";
import type { FaultKind } from "./faults/kinds.ts";
import type { Operation, Result, Violation } from "./history.ts";
import type { Setup } from "./world.ts";

export interface MastersWorkload<Input, Output> {
  /** Default duration of a run. */
  readonly seconds: number;
  /** Default: 5. */
  readonly clients?: number;
  /** Faults that the workload must tolerate. Default: all that lose no data. */
  readonly faults?: readonly FaultKind[];
  readonly setup?: Setup;
  /** Whether success of the operation shows that the cluster is available. */
  readonly isWrite: (input: Input) => boolean;
  /** Runs before the clients and faults start. */
  readonly prepare?: (options: ClientOptions<Input, Output>) => Promise<void>;
  /** Runs one client while `isRunning`. */
  readonly run: (options: ClientOptions<Input, Output>) => Promise<void>;
  /** Reads everything after healing, to resolve unknown outcomes and detect losses. */
  readonly lastLook: (
    options: ClientOptions<Input, Output>,
    history: readonly Operation<Input, Output>[],
  ) => Promise<void>;
  /** Returns extra text for the result line. */
  readonly remark?: (options: ClientOptions<Input, Output>) => Promise<string>;
  /** Returns the violations in a history. */
  readonly judge: (history: readonly Operation<Input, Output>[]) => Violation[];
}

export interface ClientOptions<Input, Output> extends Omit<ClientStart, "record"> {
  readonly session: Session;
  readonly masters: MasterConnection;
  readonly record: (operation: Operation<Input, Output>) => void;
}

/** The result of a completed operation. */
export type Answer<Output> = Extract<Result<Output>, { kind: "ok" }>;

/** Like `perform`, for system calls, whose errors leave the outcome unknown. Returns true on success. */
export async function performOnMount<Input, Output>(
  options: ClientOptions<Input, Output>,
  input: Input,
  call: () => Promise<Output>,
): Promise<boolean> {
  await options.rateLimit();
  const calledNs = process.hrtime.bigint();
  const result = await call().then(
    (output) => ({ kind: "ok", output, position: 0 }) as const,
    (error: unknown) => ({ kind: "unknown", code: (error as { code: string }).code }) as const,
  );
  const returnedNs = process.hrtime.bigint();
  options.record({ client: options.client, input, calledNs, returnedNs, result });
  return result.kind === "ok";
}

/** Does one operation and records it. */
export async function perform<Input, Output>(
  {
    client,
    rateLimit,
    record,
  }: Pick<ClientOptions<Input, Output>, "client" | "rateLimit" | "record">,
  input: Input,
  call: () => Promise<Answer<Output>>,
): Promise<Result<Output>> {
  await rateLimit();
  const calledNs = process.hrtime.bigint();
  const result = await call().catch((error: unknown): Result<Output> => {
    if (!(error instanceof WeirError)) throw error;
    return { kind: error.outcome === "unknown" ? "unknown" : "failed", code: error.code };
  });
  record({ client, input, calledNs, returnedNs: process.hrtime.bigint(), result });
  return result;
}

/** A valid response: the namespace rules rejected the operation. */
export interface Refused {
  readonly kind: "refused";
  readonly code: string;
}

/**
 * Converts errors with one of `codes` to a `Refused` response. Other errors remain failed or
 * unknown outcomes.
 */
export async function orRefused<Output>(
  codes: readonly ErrorCode[],
  answered: () => Promise<Answer<Output>>,
): Promise<Answer<Output | Refused>> {
  try {
    return await answered();
  } catch (error) {
    if (!hasCode(error, ...codes) || error.outcome === "unknown") throw error;
    return { kind: "ok", output: { kind: "refused", code: error.code }, position: 0 };
  }
}

/** Executes one command. @throws WeirError if it is rejected */
export async function execute(
  session: Session,
  command: ClientCommand,
): Promise<{ readonly position: number; readonly status: FileStatus | undefined }> {
  return executeAll(session, [command]);
}

/**
 * Executes commands atomically and returns the first one's status.
 * @throws WeirError if any command is rejected
 */
export async function executeAll(
  session: Session,
  commands: readonly ClientCommand[],
): Promise<{ readonly position: number; readonly status: FileStatus | undefined }> {
  const { results, position } = await session.mutate(commands, { atomic: true });
  const i = results.findIndex((result) => !result.ok && result.code !== "Cancelled");
  const refused = results[i];
  if (refused?.ok === false) {
    const code = knownCode(refused.code);
    throw new WeirError(code, `Cannot do "${commands[i]!.kind}": ${refused.detail}`);
  }
  const [first] = results;
  return { position, status: first?.ok === true ? first.status : undefined };
}

/** Error codes that are expected while the masters are unavailable. */
export const outOfOrder: readonly ErrorCode[] = [
  ...(["Unavailable", "DeadlineExceeded", "SessionExpired", "Busy", "DiskFull"] as const),
];

const readDeadlineMs = 10_000;
/** Timeout for a request to one specific master. */
const oneDeadlineMs = 150;

/** Returns read options. Half of the clients read from any master, to test follower reads. */
export function readFrom({ client }: { readonly client: number }): CallOptions {
  const from = client % 2 === 0 ? "leader" : "any";
  return { deadlineMs: readDeadlineMs, idempotent: true, from };
}

/** Calls the masters in turn, leader or not, with a short timeout. */
export function callOne<Q, S>(
  { masters, random }: Pick<ClientOptions<unknown, unknown>, "masters" | "random">,
  method: Method<Q, S>,
  request: Q,
): Promise<S> {
  const one = masters.each[random.below(masters.each.length)]!;
  return one.call(method, request, { deadlineMs: oneDeadlineMs });
}

/** Finds or creates a directory under the root. Returns undefined during an outage. */
export async function directoryOf(
  { session, masters }: Pick<ClientOptions<unknown, unknown>, "session" | "masters">,
  name: string,
): Promise<InodeId | undefined> {
  const place = { parent: rootInodeId, name } as const;
  try {
    const { status } = await execute(session, {
      kind: "create",
      ...place,
      fileKind: "directory",
      mode: 0o755,
      uid: 0,
      gid: 0,
      target: undefined,
      lease: false,
      exclusive: true,
      writeType: undefined,
    }).catch((error: unknown) => {
      if (!hasCode(error, "AlreadyExists")) throw error;
      const request = { ...place, consistency: "linearizable" } as const;
      return masters.call(masterApi.lookup, request, { deadlineMs: 10_000, idempotent: true });
    });
    return status?.inode;
  } catch (error) {
    if (hasCode(error, ...outOfOrder)) return undefined;
    throw error;
  }
}
