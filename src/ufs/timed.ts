/** Reports the duration and the result of each UFS call, including calls that time out. */
import { GuardedUfs } from "./resilience/guarded.ts";

export type UfsObserver = (call: {
  readonly scheme: string;
  readonly operation: string;
  readonly durationMs: number;
  /** Undefined if the call succeeded. */
  readonly error: unknown;
}) => void;

type Arguments<Name extends keyof GuardedUfs> = GuardedUfs[Name] extends (
  ...args: infer All
) => unknown
  ? All
  : never;

export class TimedUfs extends GuardedUfs {
  readonly #scheme = this.uri.split(":")[0]!;
  readonly #observe: UfsObserver;

  constructor(options: ConstructorParameters<typeof GuardedUfs>[0], observe: UfsObserver) {
    super(options);
    this.#observe = observe;
  }

  override list(...args: Arguments<"list">) {
    return this.#timed("list", () => super.list(...args));
  }

  override listTree(...args: Arguments<"listTree">) {
    return this.#timed("list", () => super.listTree(...args));
  }

  override stat(...args: Arguments<"stat">) {
    return this.#timed("stat", () => super.stat(...args));
  }

  /** Reports the time to the first chunk only, because the total depends on the reader's speed. */
  override async *read(...args: Arguments<"read">): AsyncIterable<Uint8Array> {
    const startMs = performance.now();
    let firstMs: number | undefined;
    let error: unknown;
    try {
      for await (const chunk of super.read(...args)) {
        firstMs ??= performance.now();
        yield chunk;
      }
    } catch (thrown) {
      error = thrown;
      throw thrown;
    } finally {
      this.#report("read", (firstMs ?? performance.now()) - startMs, error);
    }
  }

  override write(...args: Arguments<"write">) {
    return this.#timed("write", () => super.write(...args));
  }

  override createFiles(...args: Arguments<"createFiles">) {
    return this.#timed("createFiles", () => super.createFiles(...args));
  }

  override delete(...args: Arguments<"delete">) {
    return this.#timed("delete", () => super.delete(...args));
  }

  override deleteFiles(...args: Arguments<"deleteFiles">) {
    return this.#timed("deleteFiles", () => super.deleteFiles(...args));
  }

  override deleteDirectories(...args: Arguments<"deleteDirectories">) {
    return this.#timed("deleteDirectories", () => super.deleteDirectories(...args));
  }

  override rename(...args: Arguments<"rename">) {
    return this.#timed("rename", () => super.rename(...args));
  }

  override mkdir(...args: Arguments<"mkdir">) {
    return this.#timed("mkdir", () => super.mkdir(...args));
  }

  override symlink(...args: Arguments<"symlink">) {
    return this.#timed("symlink", () => super.symlink(...args));
  }

  override setAttributes(...args: Arguments<"setAttributes">) {
    return this.#timed("setAttributes", () => super.setAttributes(...args));
  }

  #timed<T>(operation: string, call: () => Promise<T>): Promise<T> {
    const startMs = performance.now();
    const end = (error?: unknown) => this.#report(operation, performance.now() - startMs, error);
    const result = call();
    result.then(() => end(), end);
    return result;
  }

  #report(operation: string, durationMs: number, error: unknown): void {
    this.#observe({ scheme: this.#scheme, operation, durationMs, error });
  }
}
