/** What clients do that have a session with the masters, and how that is judged. Each client is a process of its own (client-process.ts). */
import type { Session } from "../src/client/session.ts";
import { type ErrorCode, hasCode, knownCode, WeirError } from "../src/lib/errors.ts";
import { type InodeId, rootInodeId } from "../src/lib/ids.ts";
import type { ClientCommand } from "../src/rpc/protocol/client-commands.ts";
import { masterApi } from "../src/rpc/protocol/master-api.ts";
import type { CallOptions, MasterConnection } from "../src/rpc/discovery/master-connection.ts";
import type { Method } from "../src/rpc/transport/method.ts";
import type { FileStatus } from "../src/rpc/protocol/namespace.ts";
import type { ClientStart } from "./client-start.ts";
import type { FaultKind } from "./faults/kinds.ts";
import type { Operation, Result, Violation } from "./history.ts";
import type { Setup } from "./world.ts";

export interface MastersWorkload<Input, Output> {
  /** How long a run takes, unless told otherwise. */
  readonly seconds: number;
  /** Default: 5. */
  readonly clients?: number;
  /** Those under which its promises hold. Default: all that lose no data. */
  readonly faults?: readonly FaultKind[];
  readonly setup?: Setup;
  /** Whether an answer to it shows that the cluster is available. */
  readonly isWrite: (input: Input) => boolean;
  /** Before the clients and the faults begin. */
  readonly prepare?: (options: ClientOptions<Input, Output>) => Promise<void>;
  /** What a client does, until `untilNs`. */
  readonly run: (options: ClientOptions<Input, Output>) => Promise<void>;
  /** After the faults: reads everything, by which unknown outcomes are settled and losses show. */
  readonly lastLook: (
    options: ClientOptions<Input, Output>,
    history: readonly Operation<Input, Output>[],
  ) => Promise<void>;
  /** What the line of the result says besides. */
  readonly remark?: (options: ClientOptions<Input, Output>) => Promise<string>;
  /** None when all is well. */
  readonly judge: (history: readonly Operation<Input, Output>[]) => Violation[];
}

export interface ClientOptions<Input, Output> extends Omit<ClientStart, "record"> {
  readonly session: Session;
  readonly masters: MasterConnection;
  readonly record: (operation: Operation<Input, Output>) => void;
}

/** What an operation is answered that has an answer. */
export type Answer<Output> = Extract<Result<Output>, { kind: "ok" }>;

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

/** An answer too: the rules of the namespace did not allow it. */
export interface Refused {
  readonly kind: "refused";
  readonly code: string;
}

/** Makes an answer of a failure that has one of `codes`. All other failures say that it was not done, or nothing. */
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

/** What a command does alone. @throws WeirError with what it was refused for */
export async function execute(
  session: Session,
  command: ClientCommand,
): Promise<{ readonly position: number; readonly status: FileStatus | undefined }> {
  return executeAll(session, [command]);
}

/** All or none of them; with the status that the first answers. @throws WeirError with what one was refused for */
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

/** What masters answer, or do not, while something is wrong with them: nobody can say then. */
export const outOfOrder: readonly ErrorCode[] = [
  ...(["Unavailable", "DeadlineExceeded", "SessionExpired", "Busy", "DiskFull"] as const),
];

const readDeadlineMs = 10_000;
/** Of who asks one master alone. */
const oneDeadlineMs = 150;

/** How a client reads: half of them from any master, for followers must answer as the leader does. */
export function readFrom({ client }: { readonly client: number }): CallOptions {
  const from = client % 2 === 0 ? "leader" : "any";
  return { deadlineMs: readDeadlineMs, idempotent: true, from };
}

/** Asks one master after the other, whoever leads, and waits for none of them long. */
export function callOne<Q, S>(
  { masters, random }: Pick<ClientOptions<unknown, unknown>, "masters" | "random">,
  method: Method<Q, S>,
  request: Q,
): Promise<S> {
  const one = masters.each[random.below(masters.each.length)]!;
  return one.call(method, request, { deadlineMs: oneDeadlineMs });
}

/** A directory below the root, made by whoever comes first; undefined while nobody can say. */
export async function directoryOf(
  { session, masters }: Pick<ClientOptions<unknown, unknown>, "session" | "masters">,
  name: string,
): Promise<InodeId | undefined> {
  const place = { parent: rootInodeId, name } as const;
  try {
    const { status } = await execute(session, {
      ...{ kind: "create", ...place, fileKind: "directory", mode: 0o755, uid: 0, gid: 0 },
      ...{ target: undefined, lease: false, exclusive: true, writeType: undefined },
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
