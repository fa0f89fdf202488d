/**
 * The one version number of the journal, the state, tiers, backups and the network protocols. A
 * build reads and speaks exactly this version and refuses any other.
 */
import { WeirError } from "../errors.ts";
import { type Appended, type Schema, text } from "./schema.ts";

/**
 * Increment this version with the first format change after a release, as
 * docs/operations/upgrades.md describes. It must fit in one byte.
 */
export const formatVersion = 16;

/**
 * Checks the version of stored data. `subject` names the data in the error.
 * @throws WeirError `NotSupported` for any version but `formatVersion`
 */
export function requireFormatVersion(found: number, subject: string): void {
  if (found === formatVersion) return;
  throw new WeirError(
    "NotSupported",
    `Cannot read ${subject}: it has format version ${found}, and this build of Weir reads only version ${formatVersion}. ` +
      (found > formatVersion
        ? "A newer release wrote it. Hint: run that release, because data cannot be downgraded"
        : "Use the build that wrote it to persist all files, then mount the UFS in a new cluster"),
  );
}

const mark = `weir-${formatVersion}`;

function requireMark(found: unknown): undefined {
  if (found === mark) return undefined;
  throw new WeirError(
    "NotSupported",
    `Cannot serve a caller whose format version is not ${formatVersion}: run the same build of Weir on masters, workers and clients`,
  );
}

const markSchema: Schema<undefined> = {
  ...(text as Schema<never>),
  toWire: () => mark,
  write: (writer) => text.write(writer, mark),
  fromWire: requireMark,
  read: (reader) => requireMark(text.read(reader)),
};

/**
 * A schema field that checks the format version. It comes first in the requests with which clients
 * and workers join a cluster. Callers do not set it: encoding writes this build's version, and
 * decoding throws `NotSupported` if the sender's version differs.
 */
export const formatMark = markSchema as Appended<never>;
