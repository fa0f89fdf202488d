/** The symbolic links that loads, pins and measurements follow, and those that they skip. */
import {
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
} from "../../lib/codec/schema.ts";
import { indexRange } from "./data-sets.ts";

export const skippedLink = struct({ path: name, target: name, reason: text });
export type SkippedLink = Infer<typeof skippedLink>;

/** Their number, and the first few. */
export const skippedLinks = struct({ count: unsigned(), samples: list(skippedLink) });
export type SkippedLinks = Infer<typeof skippedLinks>;

const indexedLink = {
  /** The path to resolve, below the data set's root. */
  key: name,
  /** The path that the job's pattern sees. */
  selected: name,
  /** The link as a report shows it. */
  path: name,
  target: name,
} as const;

/** Tells the workers how to follow a data job's links in a data set. */
export const linksToFollow = struct({
  /** The data set's path. */
  root: name,
  /** The rows that the job covers in all its slices, and what its pattern sees before their keys. */
  walked: optional(struct({ range: indexRange, above: name })),
  /** Links that lead into the data set from outside. */
  targets: list(struct(indexedLink)),
});
export type LinksToFollow = Infer<typeof linksToFollow>;

/** `outside` is absolute, or relative to the parent of the data set's root. */
const leavingLink = struct({ ...indexedLink, outside: name });
export type LeavingLink = Infer<typeof leavingLink>;

/** The links that a worker has not followed. */
export const linksLeft = struct({ leaving: list(leavingLink), skipped: optional(skippedLinks) });
export type LinksLeft = Infer<typeof linksLeft>;

const maxSamples = 8;

const missing = "it leaves the namespace, or its target is missing";
/** Why a link is skipped, by the code of the error that resolving it has caused. */
const reasons: Readonly<Record<string, string>> = {
  NotFound: missing,
  NotDirectory: missing,
  PermissionDenied: "the caller may not use its target",
  InvalidArgument: "it leads through too many links",
};
/** Otherwise a link such as `parent -> ..` would select much more than its tree. */
export const leadsAbove = "it leads to a directory that contains the tree";

/** Returns undefined for an error that is not about the link, such as an outage. */
export function reasonToSkip(code: string): string | undefined {
  return reasons[code];
}

export function oneSkipped(link: SkippedLink): SkippedLinks {
  return { count: 1, samples: [link] };
}

export function sumSkipped(...all: (SkippedLinks | undefined)[]): SkippedLinks | undefined {
  const count = all.reduce((sum, each) => sum + (each?.count ?? 0), 0);
  if (count === 0) return undefined;
  return { count, samples: all.flatMap((each) => each?.samples ?? []).slice(0, maxSamples) };
}
