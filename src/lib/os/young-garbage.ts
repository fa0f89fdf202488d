/**
 * Frees receive buffers early. Node allocates one for each socket read or TLS record. They barely
 * fill V8's young generation, so they would pile up until they start a full collection.
 */
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";

const intervalBytes = 8 * 1024 * 1024;
let pendingBytes = 0;
let collect: NodeJS.GCFunction | undefined;

/** Counts a short-lived buffer, and collects the young generation every `intervalBytes`. */
export function countGarbage(bytes: number): void {
  pendingBytes += bytes;
  if (pendingBytes < intervalBytes) return;
  pendingBytes = 0;
  if (collect === undefined) {
    // The flag exposes `gc` only in contexts that are created afterwards, so take it from a new
    // one.
    setFlagsFromString("--expose-gc");
    collect = runInNewContext("gc") as NodeJS.GCFunction;
  }
  collect({ type: "minor" });
}
