/** Composes the functions of a mount's data threads: those of any client, and its own. */
import { type ClientThreadContext, clientFunctions } from "../../client/executor/functions.ts";
import type { ThreadPool } from "../../lib/threads/pool.ts";
import { replyFunctions } from "./reply.ts";

export type MountFunctions = ReturnType<typeof mountFunctions>;
export type MountThreads = ThreadPool<MountFunctions>;

export function mountFunctions(context: ClientThreadContext) {
  return { ...clientFunctions(context), ...replyFunctions(context) };
}
