/**
 * Builds a UFS whose calls all pass through one function. The guard, the rate limits, the metrics
 * and the read-only view are made this way, so each states its rule once for a kind of call. A new
 * method of `UnderFileSystem` does not compile until it has a row in `calls`.
 *
 * A worker's call passes them in this order: rate limits, metrics, guard, read-only view. Each
 * layer of a union has its own. They run on the workers, because a UFS may be unreachable from one
 * machine only.
 */
import { cannot, cannotRename } from "./paths.ts";
import type { OperationControl, UnderFileSystem } from "./types.ts";
import type { ListOptions } from "./entries.ts";

/** A UFS with every optional method. */
export type CompleteUfs = Required<UnderFileSystem>;

/** `read` returns a stream and `close` is no request, so each wrapper has its own. */
type CallName = Exclude<keyof CompleteUfs, "uri" | "readOnly" | "read" | "close">;

type LastIndex<List> = List extends [unknown, ...infer Rest] ? Rest["length"] : never;

interface CallTraits<Name extends CallName = CallName> {
  /**
   * - `lookup`: leaves nothing changed, and may be repeated.
   * - `change`: takes a few requests.
   * - `objectChange`: like `change`, but an object store may copy the object.
   * - `longChange`: takes any number of requests.
   * - `upload`: takes a time that depends on the size of its content.
   */
  readonly kind: "lookup" | "change" | "objectChange" | "longChange" | "upload";
  /** Completes "Cannot … PATH" in an error message. */
  readonly verb: string;
  /** The position of the parameter with the call's signal and callbacks, if it has one. */
  readonly controlAt?: LastIndex<Required<Parameters<CompleteUfs[Name]>>>;
  /** The call awaits `pace` between its requests. */
  readonly isPaced?: true;
  /** For an optional method: the result if the UFS lacks it. A lookup's default is undefined. */
  readonly fallback?: () => Awaited<ReturnType<CompleteUfs[Name]>>;
}

const stats = { kind: "lookup", verb: "stat" } as const;
const lists = { kind: "lookup", verb: "list", controlAt: 1, isPaced: true } as const;
const long = { kind: "longChange", controlAt: 1, isPaced: true } as const;
const batch = "the batch starting with";

const calls: { readonly [Name in CallName]: CallTraits<Name> } = {
  list: lists,
  listTree: lists,
  listKeys: lists,
  listPast: lists,
  listCommit: lists,
  stat: { ...stats, controlAt: 3 },
  propertiesOf: stats,
  intendedOwnerOf: stats,
  isEditOf: stats,
  clientPropertiesOf: stats,
  previousFingerprints: { ...stats, fallback: () => [] },
  versionOf: stats,
  newDisks: { kind: "lookup", verb: "list", fallback: () => [] },
  isNearlyFull: stats,
  checkWritable: { kind: "lookup", verb: "write to" },
  write: { kind: "upload", verb: "write", controlAt: 2 },
  createFiles: { kind: "upload", verb: `write ${batch}`, controlAt: 1, fallback: () => [] },
  mkdir: { kind: "change", verb: "make directory", controlAt: 2 },
  link: { kind: "change", verb: "make hard link", controlAt: 2, fallback: () => undefined },
  forgetReplaced: { kind: "change", verb: "delete the previous version of" },
  setClientProperties: {
    kind: "change",
    verb: "change the properties of",
    controlAt: 2,
    fallback: () => undefined,
  },
  symlink: { kind: "objectChange", verb: "make symbolic link", controlAt: 2 },
  setAttributes: { kind: "objectChange", verb: "change attributes of", controlAt: 2 },
  rename: { ...long, verb: "rename", controlAt: 2 },
  restore: { ...long, verb: "restore", fallback: () => undefined },
  delete: { ...long, verb: "delete" },
  deleteFiles: { ...long, verb: `delete ${batch}` },
  deleteDirectories: { ...long, verb: `delete ${batch}`, fallback: () => [] },
  sweep: { ...long, verb: "clean up", fallback: () => ({ candidates: [] }) },
};

export interface UfsCall {
  readonly name: CallName;
  readonly traits: Omit<CallTraits, "controlAt">;
  /** The caller's signal and callbacks. Empty if it gave none. */
  readonly control: OperationControl;
  /** Returns the prefix of an error message about the call. */
  operation(): string;
  /** Makes the call on `ufs`. The members of `replaced` override those of `control`. */
  run(
    ufs: Partial<UnderFileSystem>,
    replaced?: Pick<ListOptions, "signal" | "onProgress" | "pace">,
  ): Promise<unknown>;
}

/** Returns the methods of a UFS. `interceptor` resolves as `call.run` or `fallback` do, or rejects. */
export function intercept(
  { uri, readOnly }: Pick<UnderFileSystem, "uri" | "readOnly">,
  interceptor: (call: UfsCall) => Promise<unknown>,
): Omit<CompleteUfs, "read" | "close"> {
  const methods = (Object.keys(calls) as CallName[]).map((name) => [
    name,
    (...args: unknown[]) => interceptor(callOf(uri, name, args)),
  ]);
  return { uri, readOnly, ...(Object.fromEntries(methods) as Pick<CompleteUfs, CallName>) };
}

function callOf(uri: string, name: CallName, args: readonly unknown[]): UfsCall {
  const traits = calls[name];
  const { controlAt, verb, fallback } = traits;
  const control = ((controlAt && args[controlAt]) ?? {}) as OperationControl;
  return {
    name,
    traits,
    control,
    operation() {
      const [first, second] = args as [string | readonly { path: string }[] | undefined, string];
      const path = (typeof first === "object" ? first[0]?.path : first) ?? "";
      if (name === "checkWritable") return `Cannot ${verb} ${uri}`;
      return name === "rename" ? cannotRename({ uri }, path, second) : cannot({ uri }, verb, path);
    },
    async run(ufs, replaced) {
      const given = [...args];
      if (controlAt && replaced) given[controlAt] = { ...control, ...replaced };
      const method = ufs[name];
      return method ? (Reflect.apply(method, ufs, given) as Promise<unknown>) : fallback?.();
    },
  };
}
