/**
 * Limits sparse files on a UFS that stores holes as zeros. A nearly empty 1 TiB disk image would
 * upload and occupy 1 TiB there. A file whose holes exceed the limit is therefore rejected, and
 * stays unpersisted on the workers.
 */
import { WeirError } from "../lib/errors.ts";
import * as units from "../lib/units.ts";
import type { WriteOptions } from "./types.ts";

/** Name of the mount option that sets the limit. */
export const holesOption = "maxHoleBytes";
/** Ordinary programs leave gigabytes of holes, as in a numpy memory map that is only partly filled. */
const defaultBytes = 64 * 1024 ** 3;

/** Returns the mount's limit. @throws the error created by `refuse` if the option is invalid */
export function maxHoleBytes(
  options: Readonly<Record<string, string>>,
  refuse: (reason: string) => WeirError,
): number {
  const value = options[holesOption];
  if (value === undefined) return defaultBytes;
  const bytes = units.size.parse(value);
  if (bytes === undefined)
    throw refuse(`${holesOption} is "${value}", expected ${units.size.expected}`);
  return bytes;
}

/** Rejects a file with over `maxBytes` of holes before reading it. @throws WeirError `TooLarge` */
export async function requireHolesWithinLimit(
  { size, holeBytes }: WriteOptions,
  maxBytes: number,
  operation: string,
): Promise<void> {
  if (size <= maxBytes || holeBytes === undefined) return;
  const bytes = await holeBytes();
  if (bytes <= maxBytes) return;
  throw new WeirError(
    "TooLarge",
    `${operation}: ${bytes} of its ${size} bytes are holes, which this UFS would store as zeros; the limit is ` +
      `${maxBytes} (the mount's option ${holesOption})`,
  );
}
