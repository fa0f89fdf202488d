/**
 * Holes of sparse files in stores that have none. A bucket gets zeros in their place, which take the time and the room of other
 * bytes: of a disk image of a tebibyte with a few files in it that would be a tebibyte. So holes are written up to a bound, and a
 * file with more of them is refused: it stays with its holders.
 */
import { WeirError } from "../lib/errors.ts";
import type { WriteOptions } from "./types.ts";

/** The option of a mount that sets the bound, in bytes. */
export const holesOption = "maxHoleBytes";
const defaultBytes = 1024 ** 3;

/** The bound that a mount's options set. @throws what `refuse` makes of a reason */
export function maxHoleBytes(
  options: Readonly<Record<string, string>>,
  refuse: (why: string) => WeirError,
): number {
  const said = options[holesOption];
  if (said === undefined) return defaultBytes;
  if (!/^\d{1,15}$/.test(said)) {
    throw refuse(`${holesOption} is "${said}", wanted a number of bytes`);
  }
  return Number(said);
}

/** Refuses a file with more holes than `maxBytes`, before any of it is read. @throws WeirError `TooLarge` */
export async function needFewHoles(
  { size, holeBytes }: WriteOptions,
  maxBytes: number,
  operation: string,
): Promise<void> {
  if (size <= maxBytes || holeBytes === undefined) return;
  const bytes = await holeBytes();
  if (bytes <= maxBytes) return;
  throw new WeirError(
    "TooLarge",
    `${operation}: ${String(bytes)} of its ${String(size)} bytes are holes, which this store would keep as zeros, wanted at most ` +
      `${String(maxBytes)} (the mount's option ${holesOption})`,
  );
}
