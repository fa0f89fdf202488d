/** The thread of pool.test.ts. */
import { threadId } from "node:worker_threads";
import { WeirError } from "../../../src/lib/errors.ts";
import { serveThread } from "../../../src/lib/threads/pool.ts";

const functions = {
  id: () => threadId,
  fail(): void {
    throw new WeirError("Busy", "Cannot work: it is late", { outcome: "unknown" });
  },
};
export type Echo = typeof functions;

serveThread(() => functions);
