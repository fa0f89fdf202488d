/** The result of a command, in its wire and storage format. */
import { knownCode, type LeaseWait, WeirError } from "../../lib/errors.ts";
import type { DataPolicyId, Position, TreeOpId } from "../../lib/ids.ts";
import {
  appended,
  boolean,
  type Infer,
  type Schema,
  struct,
  unsigned,
} from "../../lib/codec/schema.ts";
import { inodeId, lineageId, mountId, sessionId, workerId, writeId } from "./ids.ts";
import { fileStatus } from "./namespace.ts";
import type { BlockToken } from "../../security/block-tokens.ts";

/** The fields from which each command chooses its result with `returning`. */
const resultFields = struct({
  status: appended(fileStatus),
  writeId: appended(writeId),
  inode: appended(inodeId),
  replaced: appended(inodeId),
  session: appended(sessionId),
  worker: appended(workerId),
  mount: appended(mountId),
  lineage: appended(lineageId),
  treeOp: appended(unsigned<TreeOpId>()),
  policy: appended(unsigned<DataPolicyId>()),
  wait: appended(unsigned<Position>()),
  upload: appended(unsigned()),
  manifest: appended(unsigned()),
  count: appended(unsigned()),
  hasMore: appended(boolean),
  hasEnded: appended(boolean),
  isLower: appended(boolean),
  isRecalled: appended(boolean),
});
type Fields = Infer<typeof resultFields>;

const resultNames = Symbol("resultNames");
export type Returning<N> = { readonly [resultNames]: readonly N[] };

/** Declares a command's fields, and those of its result. A name with "?" may be absent. */
export function returning<const N extends keyof Fields | `${keyof Fields}?`, const F>(
  names: readonly N[],
  fields: F,
): F & Returning<N> {
  return { ...fields, [resultNames]: names };
}

/** The result that a command's definition declares. */
export type Returned<Definition> =
  Definition extends Returning<infer N>
    ? { readonly [F in keyof Fields as F & N]-?: NonNullable<Fields[F]> } & {
        readonly [F in keyof Fields as `${F}?` extends N ? F : never]?: Fields[F];
      }
    : unknown;

/** The successful result of any command. `ResultOf` is that of a particular one. */
export interface Done extends Fields {
  readonly ok: true;
  /**
   * The block token that authorizes writing under `writeId`. Masters do not store it with the
   * result; the client copies it here from the `writeTokens` of the `mutate` response.
   */
  readonly token?: BlockToken | undefined;
}

export interface Failure {
  readonly ok: false;
  /**
   * An `ErrorCode`. It is kept as a plain string, so that a master whose version does not know
   * the code still stores the same result as the others.
   */
  readonly code: string;
  readonly detail: string;
  /** Set on a `LeaseConflict` if the session was queued. */
  readonly queued?: LeaseWait | undefined;
}

const leaseWait = struct({ inode: inodeId, wait: unsigned<Position>() });

export type CommandResult = Done | Failure;

export const commandResult: Schema<CommandResult> = {
  layout: ["result", resultFields, leaseWait],
  toWire: (result) => {
    if (result.ok) return [resultFields.toWire(result)];
    const { code, detail, queued } = result;
    return queued === undefined ? [code, detail] : [code, detail, leaseWait.toWire(queued)];
  },
  fromWire: (wire, at) => {
    const [first, detail, queued] = (Array.isArray(wire) ? wire : []) as unknown[];
    if (typeof first === "string") {
      const failure = { ok: false, code: first, detail: String(detail) } as const;
      return queued === undefined
        ? failure
        : { ...failure, queued: leaseWait.fromWire(queued, at) };
    }
    // A spread would copy all fields one by one, which takes longer than decoding them.
    return Object.assign(resultFields.fromWire(first, at), { ok: true } as const);
  },
  weigh: (result) => (result.ok ? resultFields.weigh(result) : 100 + result.detail.length),
};

/** Returns a successful result or throws its error, prefixed with `operation` ("Cannot …"). */
export function unwrap(result: CommandResult, operation: string): Done {
  if (result.ok) return result;
  throw new WeirError(knownCode(result.code), `${operation}: ${result.detail}`, {
    queued: result.queued,
  });
}
