/** The model of the "s3" workload: each key is a linearizable register with compare-and-set. */
import { type Operation, type Violation } from "../history.ts";
import type { Specification } from "../linearizability.ts";
import { judgeObjects } from "../turns.ts";

/** An object's content, as an MD5 hash in hex, and its ETag with quotes. */
export interface Version {
  readonly md5: string;
  readonly etag: string;
}

export interface ObjectName {
  readonly Bucket: string;
  readonly Key: string;
}

/** `readUfs` bypasses Weir once write-back has ended. `expected` is an ETag, or "absent". */
export type S3Input = ObjectName &
  (
    | { readonly kind: "get" | "readUfs" | "delete" }
    | {
        readonly kind: "put" | "copy" | "complete";
        readonly version: Version;
        readonly expected?: string | undefined;
      }
  );

/** `refused`: the condition did not hold. `lost`: acknowledged data is gone, which is never valid. */
export type S3Output = "done" | "refused" | "absent" | "lost" | Partial<Version>;
export type S3Operation = Operation<S3Input, S3Output>;

const absent: Version = { md5: "", etag: "absent" };

const register: Specification<Version, S3Input, S3Output> = {
  initial: absent,
  keyOf: ({ etag }) => etag,
  step: (state, input, output) => {
    if ("version" in input) {
      const holds = (input.expected ?? state.etag) === state.etag;
      if (output !== undefined && output !== (holds ? "done" : "refused")) return undefined;
      return holds ? input.version : state;
    }
    if (input.kind === "delete") return absent;
    if (output === undefined) return state;
    const seen = output === "absent" ? absent : output;
    if (typeof seen === "string" || seen.md5 !== state.md5) return undefined;
    return input.kind === "readUfs" || seen.etag === state.etag ? state : undefined;
  },
};

export function byObject(history: readonly S3Operation[]): S3Operation[][] {
  return [...Map.groupBy(history, ({ input }) => `${input.Bucket}/${input.Key}`).values()];
}

/** Returns a violation for each key whose history is not linearizable. */
export function checkObjects(history: readonly S3Operation[]): Violation[] {
  return judgeObjects(register, byObject(history));
}
