/** A read-only view of a UFS, which rejects all changes without contacting the UFS. */
import { WeirError } from "../lib/errors.ts";
import { intercept } from "./interceptor.ts";
import type { UnderFileSystem } from "./types.ts";

/** An optional change, such as `sweep`, does nothing, as in a UFS that lacks it. */
export function readOnlyView(
  ufs: Pick<UnderFileSystem, "uri" | "list" | "stat" | "read" | "close">,
  reason = "the mount is read-only",
): UnderFileSystem {
  return {
    ...intercept({ uri: ufs.uri, readOnly: true }, async (call) => {
      const { kind, fallback } = call.traits;
      if (kind === "lookup") return call.run(ufs);
      if (fallback !== undefined) return fallback();
      throw new WeirError("ReadOnly", `${call.operation()}: ${reason}`);
    }),
    // It counts as a lookup, but writes a test file.
    checkWritable: () => Promise.resolve(),
    read: (path, options) => ufs.read(path, options),
    close: () => ufs.close(),
  };
}
