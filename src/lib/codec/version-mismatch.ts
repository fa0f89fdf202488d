/** The refusal that processes of incompatible builds get, whichever of them finds out. Pure. */
import { WeirError } from "../errors.ts";
import {
  type Build,
  incompatibility,
  type Participant,
  rangeText,
  remedyFor,
} from "./format-version.ts";

/** Builds of earlier formats work with no other build. Their state is converted offline. */
const firstRollingFormat = 17;

/** Describes the build of format 15, 16 or 17. All three call themselves 0.1.0. */
export function earlyBuild(format: number): Build {
  return { oldestFormat: format, newestFormat: format, release: "0.1.0" };
}

export interface Side {
  /** Such as `this client` or `the master`. */
  readonly name: string;
  readonly build: Build;
}

/** A server and its caller cannot work together. The call was not executed. */
export class VersionMismatch extends WeirError {
  constructor(message: string) {
    super("NotSupported", message);
  }
}

/** Returns whether an error is a `VersionMismatch`, or was caused by one. */
export function isVersionMismatch(thrown: unknown): thrown is WeirError {
  return (
    thrown instanceof VersionMismatch ||
    (thrown instanceof WeirError && isVersionMismatch(thrown.cause))
  );
}

/**
 * Returns why a process cannot work with a server, naming both and the remedy, or undefined if it
 * can. Without `clusterVersion`, any version that the server supports will do.
 */
export function mismatchBetween(
  joiner: Side & { readonly kind: Participant },
  server: Side,
  clusterVersion: number | undefined,
): string | undefined {
  const { build, kind } = joiner;
  const { oldestFormat, newestFormat } = server.build;
  // Of the server's versions, this is the most likely one to suit the other process.
  const version =
    clusterVersion ?? Math.min(Math.max(build.oldestFormat, oldestFormat), newestFormat);
  const [older, newer] = build.newestFormat < newestFormat ? [joiner, server] : [server, joiner];
  const isOffline = older.build.newestFormat < firstRollingFormat;
  if (!isOffline && incompatibility(build, kind, version) === undefined) return undefined;

  const hint = isOffline
    ? `there is no rolling upgrade from ${formatsOf(older.build)}. Stop all its processes cleanly, install release ${newer.build.release} on every host and start it, which converts their state. Until then, use a cluster only with its own build`
    : remedyFor(kind, { isTooOld: version > build.newestFormat });
  const runs = ({ name, build: own }: Side) =>
    `${name} runs release ${own.release} (${formatsOf(own)})`;
  const cluster =
    clusterVersion === undefined ? "" : `, and the cluster is at version ${clusterVersion}`;
  return `incompatible versions: ${runs(joiner)}, but ${runs(server)}${cluster}. Hint: ${hint}`;
}

function formatsOf({ oldestFormat, newestFormat }: Build): string {
  // An early build has one format, so a range means that it is not known which.
  if (oldestFormat < newestFormat && newestFormat < firstRollingFormat) {
    return `format ${oldestFormat} or ${newestFormat}`;
  }
  return rangeText("format", oldestFormat, newestFormat);
}
