/** Checks the format mark of a worker's directories, without changing them. */
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { firstConvertedFormat, requireFormatVersion } from "../../lib/codec/format-version.ts";
import { hasCode } from "../../lib/errors.ts";
import { DiskCalls } from "../../lib/os/disk-calls.ts";
import { ignoring } from "../../lib/os/file-io.ts";

/**
 * Returns the format version of a directory of block files, or undefined if none is recorded.
 * Without this check, the startup scan would mistake another version's dirty data for corrupt
 * files. `oldestFormat` is as for `requireFormatVersion`.
 * @throws WeirError `NotSupported` for another format version
 */
export async function checkFormatOf(
  path: string,
  oldestFormat?: number,
): Promise<number | undefined> {
  const text = await ignoring(readFile(join(path, "format"), "utf8"), "ENOENT");
  // A power failure soon after the first start can leave the file empty.
  if (!/^\d+\n$/.test(text ?? "")) return undefined;
  requireFormatVersion(Number(text), `the block files in "${path}"`, oldestFormat);
  return Number(text);
}

/**
 * Checks the format of all of a worker's directories, before any is opened. Otherwise an empty memory
 * tier would get this build's mark, and the build that wrote the disk tier would then refuse it.
 * Returns the marks in the order of `paths`. A failed or hung disk is left for `openTiers` to report.
 * @throws WeirError `NotSupported` for a format that this build can neither read nor convert
 */
export function checkTierFormats(
  paths: readonly string[],
  callMs: number,
): Promise<(number | undefined)[]> {
  const check = (path: string) =>
    new DiskCalls(path, { callMs, maxAtOnce: 1 })
      .run(() => checkFormatOf(path, firstConvertedFormat))
      .catch((error: unknown) => {
        if (hasCode(error, "NotSupported")) throw error;
        return undefined;
      });
  return Promise.all(paths.map(check));
}
