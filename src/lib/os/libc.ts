/**
 * Calls the C library for system calls that Node lacks.
 *
 * In such calls, take `O_DIRECTORY`, `O_NOFOLLOW` and `O_DIRECT` from `fs.constants`. They differ
 * on arm64, as do `struct stat` and the system call numbers below 424.
 */
import { promisify } from "node:util";
import { toWeirError, WeirError } from "../errors.ts";

export interface CLibrary {
  /**
   * Returns a callable function for a C prototype. When calling a variadic function, pass the name
   * of each variadic argument's C type before its value.
   */
  declare(declaration: string): (...args: unknown[]) => number;
  /** Like `declare`, but the function runs on one of libuv's threads, and cannot be variadic. */
  declareAsync(declaration: string): (...args: unknown[]) => Promise<number>;
  /** Returns the address of an array's memory, for use in a C structure. */
  addressOf(array: ArrayBufferView): bigint;
  /** Returns the errno of the last call. */
  errno(): number;
}

/** @throws WeirError `NotSupported` if the optional koffi package or its binary is missing */
export async function loadCLibrary(): Promise<CLibrary> {
  try {
    const { default: koffi } = await import("koffi");
    const library = koffi.load(null);
    return {
      declare: (declaration) => library.func(declaration),
      declareAsync: (declaration) =>
        promisify(library.func(declaration).async) as ReturnType<CLibrary["declareAsync"]>,
      addressOf: (array) => koffi.address(array),
      errno: () => koffi.errno(),
    };
  } catch (cause) {
    const { message } = toWeirError(cause, "Cannot call the C library");
    throw new WeirError("NotSupported", message, { cause });
  }
}
