/** Composes the functions that a client's data threads offer to its main thread. */
import { blockFunctions } from "../../blocks/threads/block-functions.ts";
import type { ThreadPool } from "../../lib/threads/pool.ts";
import { pieceFunctions } from "./pieces.ts";

export type ClientThreadContext = Parameters<typeof blockFunctions>[0];
export type ClientFunctions = ReturnType<typeof clientFunctions>;
export type ClientThreads = ThreadPool<ClientFunctions>;

export function clientFunctions(context: ClientThreadContext) {
  return { ...blockFunctions(context), ...pieceFunctions() };
}
