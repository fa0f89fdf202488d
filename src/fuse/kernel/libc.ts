/** Calls the C library for system calls that Node lacks. */
import { toWeirError, WeirError } from "../../lib/errors.ts";

export interface CLibrary {
  /** Binds a C declaration. Each variadic argument must be preceded by its type name. */
  declare(declaration: string): (...args: unknown[]) => number;
  /** Returns the errno of the last call. */
  errno(): number;
}

/** @throws WeirError `NotSupported` if the optional koffi package or its binary is missing */
export async function loadCLibrary(): Promise<CLibrary> {
  try {
    const { default: koffi } = await import("koffi");
    const library = koffi.load(null);
    return { declare: (declaration) => library.func(declaration), errno: () => koffi.errno() };
  } catch (cause) {
    const { message } = toWeirError(cause, "Cannot call the C library");
    throw new WeirError("NotSupported", message, { cause });
  }
}
