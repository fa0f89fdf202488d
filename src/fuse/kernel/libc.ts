/** System calls that Node has not, made through the C library. */
import { toWeirError, WeirError } from "../../lib/errors.ts";

export interface CLibrary {
  /** The function that is declared so in C. Each argument in the place of `...` comes behind the name of its type. */
  declare(declaration: string): (...args: unknown[]) => number;
  /** Of the last call. */
  errno(): number;
}

/** @throws WeirError `NotSupported` on machines for which there is no binary, and where optional packages were left out */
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
