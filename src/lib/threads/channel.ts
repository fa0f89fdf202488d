/**
 * Calls functions in another thread. Arguments and results are copied by structured cloning, which
 * copies the whole buffer behind a typed array, unless that is shared memory.
 *
 * General RPC libraries take several promises per call. The cost of a call on the main thread is
 * what limits a node's throughput.
 *
 * Invariant: functions start in the order in which they were called.
 */
import { type ErrorCode, toWeirError, WeirError } from "../errors.ts";

/** An object whose properties are all functions. */
export type Functions<T> = { readonly [Name in keyof T]: (...args: never[]) => unknown };

interface Port {
  postMessage(message: Message): void;
  on(event: "message", listener: (message: Message) => void): unknown;
}

/** A call has a function's name, and the id 0 if it needs no response. A response has a boolean. */
type Message = readonly [id: number, nameOrIsOk: string | boolean, value: unknown];

export class Channel<Remote extends Functions<Remote>> {
  readonly #port: Port;
  readonly #calls = new Map<
    number,
    { resolve(value: unknown): void; reject(error: Error): void }
  >();
  #lastId = 0;
  #failure: WeirError | undefined;

  constructor(port: Port) {
    this.#port = port;
  }

  /** Starts to receive responses, and calls of `functions`. */
  listen(functions: object): void {
    const named = functions as Readonly<Record<string, (...args: unknown[]) => unknown>>;
    this.#port.on("message", ([id, name, value]) => {
      if (typeof name === "boolean") this.#settle(id, name, value);
      else if (id === 0) named[name]!(...(value as unknown[]));
      else void this.#respond(id, () => named[name]!(...(value as unknown[])));
    });
  }

  /**
   * Returns the function's result.
   * @throws WeirError with the fields of the function's error, but not its class or its cause;
   *   `Unavailable` once the thread has ended, and so no longer uses shared memory or descriptors
   */
  call<Name extends keyof Remote & string>(
    name: Name,
    ...args: Parameters<Remote[Name]>
  ): Promise<Awaited<ReturnType<Remote[Name]>>> {
    return new Promise((resolve, reject) => {
      if (this.#failure !== undefined) throw this.#failure;
      this.#port.postMessage([++this.#lastId, name, args]);
      this.#calls.set(this.#lastId, { resolve, reject });
    });
  }

  /** Calls a function without a response. The function must not fail. */
  notify<Name extends keyof Remote & string>(name: Name, ...args: Parameters<Remote[Name]>): void {
    this.#port.postMessage([0, name, args]);
  }

  /** Fails pending and later calls. */
  protected fail(error: WeirError): void {
    this.#failure = error;
    for (const call of this.#calls.values()) call.reject(error);
    this.#calls.clear();
  }

  async #respond(id: number, run: () => unknown): Promise<void> {
    try {
      this.#port.postMessage([id, true, await run()]);
    } catch (thrown) {
      const error = toWeirError(thrown, "Cannot serve another thread");
      this.#port.postMessage([id, false, Object.assign({ message: error.message }, error)]);
    }
  }

  #settle(id: number, isOk: boolean, value: unknown): void {
    const call = this.#calls.get(id);
    this.#calls.delete(id);
    if (isOk) return call?.resolve(value);
    const { code, message, ...fields } = value as { code: ErrorCode; message: string };
    call?.reject(Object.assign(new WeirError(code, message), fields));
  }
}
