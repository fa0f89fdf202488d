/** A UFS that a test can make hang, respond slowly or report that it is unavailable or busy. */
import { WeirError } from "../../src/lib/errors.ts";
import type { UnderFileSystem } from "../../src/ufs/types.ts";

export class StubbornStore {
  mood: "well" | "silent" | "away" | "busy" = "well";
  /** Names of the calls received. */
  readonly calls: string[] = [];
  inFlight = 0;
  readonly #inner: UnderFileSystem;
  readonly #held: (() => void)[] = [];

  constructor(inner: UnderFileSystem) {
    this.#inner = inner;
  }

  /** Releases the hanging calls. */
  recover(): void {
    this.mood = "well";
    for (const go of this.#held.splice(0)) go();
  }

  readonly ufs: UnderFileSystem = new Proxy({} as UnderFileSystem, {
    get: (_target, key: keyof UnderFileSystem) => {
      const value: unknown = Reflect.get(this.#inner, key);
      if (typeof value !== "function") return value;
      if (key === "close") return () => this.#inner.close();
      if (key === "read") return (...args: Parameters<UnderFileSystem["read"]>) => this.#read(args);
      return async (...args: unknown[]) => {
        await this.#meet(key);
        return (value as (...all: unknown[]) => unknown).apply(this.#inner, args);
      };
    },
  });

  async *#read(args: Parameters<UnderFileSystem["read"]>): AsyncIterable<Uint8Array> {
    // Refuse before opening the file. Closing it would delay the error past a test's next tick.
    if (this.mood === "busy") await this.#meet("read");
    for await (const chunk of this.#inner.read(...args)) {
      await this.#meet("read");
      yield chunk;
    }
  }

  async #meet(call: string): Promise<void> {
    this.calls.push(call);
    if (this.mood === "away")
      throw new WeirError("Unavailable", "Cannot reach the store: it is away");
    if (this.mood === "busy") throw new WeirError("Busy", "Cannot use the store: slow down");
    this.inFlight++;
    if (this.mood === "silent") await new Promise<void>((resolve) => this.#held.push(resolve));
    this.inFlight--;
  }
}
