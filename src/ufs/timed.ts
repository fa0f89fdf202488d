/** Reports the duration and the result of each UFS call, including calls that time out. */
import { intercept, type UfsCall } from "./interceptor.ts";
import type { GuardedUfs } from "./resilience/guarded.ts";

export type UfsObserver = (call: {
  readonly scheme: string;
  readonly operation: string;
  readonly durationMs: number;
  /** Undefined if the call succeeded. */
  readonly error: unknown;
}) => void;

const timedCalls = new Set<UfsCall["name"]>([
  ...(["list", "listTree", "stat", "write", "createFiles", "mkdir", "symlink"] as const),
  ...(["setAttributes", "rename", "delete", "deleteFiles", "deleteDirectories"] as const),
]);

export function timedView(ufs: GuardedUfs, observe: UfsObserver): GuardedUfs {
  const scheme = ufs.uri.split(":")[0]!;
  return {
    ...ufs,
    ...intercept(ufs, (call) => {
      if (!timedCalls.has(call.name)) return call.run(ufs);
      const operation = call.name === "listTree" ? "list" : call.name;
      const startMs = performance.now();
      const end = (error?: unknown) =>
        observe({ scheme, operation, durationMs: performance.now() - startMs, error });
      const result = call.run(ufs);
      result.then(() => end(), end);
      return result;
    }),

    /** Reports the time to the first chunk only, because the total depends on the reader's speed. */
    async *read(path, options) {
      const startMs = performance.now();
      let firstMs: number | undefined;
      let error: unknown;
      try {
        for await (const chunk of ufs.read(path, options)) {
          firstMs ??= performance.now();
          yield chunk;
        }
      } catch (thrown) {
        error = thrown;
        throw thrown;
      } finally {
        const durationMs = (firstMs ?? performance.now()) - startMs;
        observe({ scheme, operation: "read", durationMs, error });
      }
    },
  };
}
