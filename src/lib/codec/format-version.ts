/**
 * Format versions, and which processes may work together. A format version covers log commands and
 * their effects, stored rows and files, and all messages. Each build supports a range of them. The
 * replicated *cluster version* is the one in use (docs/internals/versions.md). Pure.
 */
import { WeirError } from "../errors.ts";
import { type Infer, struct, text, unsigned } from "./schema.ts";

/**
 * The newest format that this build supports. Increment it with the first format change after a
 * release. It must fit in one byte.
 */
export const formatVersion: number = 18;
/** The oldest cluster version that this build supports: at most that of the previous release. */
export const oldestFormatVersion: number = 17;

/** The oldest format whose files this build uses as they are. */
export const firstDirectFormat = 17;
/** The oldest format whose files it can convert (conversion/steps.ts). */
export const firstConvertedFormat = 15;
/**
 * The mark on journal segments, metastores, tiers and backups: the format that last changed how
 * these files are laid out. It does not follow `formatVersion`, or an upgraded server could not go
 * back to the previous release.
 */
export const fileFormatVersion = 17;

/** What a process says about itself in handshakes. Its first three fields never change. */
export const build = struct({
  /** The range of supported cluster versions. Both ends are included. */
  oldestFormat: unsigned(),
  newestFormat: unsigned(),
  /** Such as "0.1.0". It is only shown to people. */
  release: text,
});
export type Build = Infer<typeof build>;

/** Returns whether a peer's release is safe to store and to print. */
export function isWellFormed({ release }: Build): boolean {
  return /^[\w.+-]{1,64}$/.test(release);
}

/** Clients may be one format behind the cluster, because mounts outlive an upgrade. */
export type Participant = "master" | "worker" | "client";

/**
 * Returns why a process cannot work with a cluster version, or undefined if it can. The reason
 * reads on from the name of the process: "runs release 0.1.0, which …".
 */
export function incompatibility(
  { oldestFormat, newestFormat, release }: Build,
  kind: Participant,
  clusterVersion: number,
): string | undefined {
  const newest = kind === "client" ? newestFormat + 1 : newestFormat;
  if (oldestFormat <= clusterVersion && clusterVersion <= newest) return undefined;
  const hint = remedyFor(kind, { isTooOld: clusterVersion > newest });
  const supported = rangeText("cluster version", oldestFormat, newest);
  return `runs release ${release}, which supports ${supported}, but the cluster is at version ${clusterVersion}. Hint: ${hint}`;
}

/** Says what to do about a process that is too old or too new for the cluster version. */
export function remedyFor(kind: Participant, { isTooOld }: { isTooOld: boolean }): string {
  return isTooOld
    ? `install a newer release on this ${kind}, because a finalized upgrade cannot be undone`
    : "upgrade the cluster one minor release at a time, and run weir cluster upgrade finalize after each";
}

/**
 * Checks the mark of stored data. `subject` names the data in the error. A caller that converts the
 * data passes `firstConvertedFormat` as `oldest`.
 * @throws WeirError `NotSupported` if this build cannot read it
 */
export function requireFormatVersion(
  found: number,
  subject: string,
  oldest = firstDirectFormat,
): void {
  if (oldest <= found && found <= formatVersion) return;
  const start = `Cannot read ${subject}: it has format version ${found}`;
  if (firstConvertedFormat <= found && found < oldest) {
    throw new WeirError(
      "NotSupported",
      `${start}, and is not converted yet. Hint: weir start, weir master and weir worker convert ` +
        "a whole data directory; until then, use the build that wrote it",
    );
  }
  const readable = rangeText("version", firstConvertedFormat, formatVersion);
  throw new WeirError(
    "NotSupported",
    `${start}, and this build of Weir reads only ${readable}. ` +
      (found > formatVersion
        ? "A newer release wrote it. Hint: run that release, because data cannot be downgraded"
        : "Use the build that wrote it to persist all files, then mount the UFS in a new cluster"),
  );
}

/** Returns "version 3" or "versions 3 to 4". */
export function rangeText(noun: string, oldest: number, newest: number): string {
  return oldest === newest ? `${noun} ${oldest}` : `${noun}s ${oldest} to ${newest}`;
}
