/** Lets the code below a guarded call restart its timeout, which therefore measures silence. */
import { AsyncLocalStorage } from "node:async_hooks";

interface Listener {
  readonly onPage: () => void;
  readonly onRequest?: () => void;
}

const listeners = new AsyncLocalStorage<Listener>();

export function withProgress<T>(listener: Listener, call: () => T): T {
  return listeners.run(listener, call);
}

/**
 * Call before each HTTP request. A lookup in a bucket can take three in a row. With one timeout for all
 * of them, a store that needs 4 s for each would never complete it.
 */
export function noteRequest(): void {
  listeners.getStore()?.onRequest?.();
}

/** Call when a page of a listing has arrived. Any call may have to list, a write or a probe too. */
export function notePage(): void {
  listeners.getStore()?.onPage();
}
