/** Gives a local file a further name. */
import { link, lstat, unlink } from "node:fs/promises";
import { ignoring } from "../../lib/os/file-io.ts";
import type { Conditional } from "../types.ts";
import { type Anchor, temporaryName } from "./anchor.ts";
import { publish } from "./content.ts";
import { noLinkCodes } from "./replaced.ts";
import { fingerprintOf, statMatchesFingerprint } from "./stat.ts";

/** See `UnderFileSystem.link`. `from` is a host path. The caller syncs the directory. */
export async function linkFile(
  from: Buffer,
  to: { readonly anchor: Anchor; readonly name: string },
  options: Conditional & { readonly source: string },
  operation: string,
): Promise<string | undefined> {
  const hidden = to.anchor.child(temporaryName());
  await ignoring(link(from, hidden), "ENOENT", ...noLinkCodes);
  try {
    // The source is checked under the hidden name, where nobody replaces it.
    const linked = await ignoring(lstat(hidden, { bigint: true }), "ENOENT");
    if (linked === undefined || !statMatchesFingerprint(options.source, linked)) return undefined;
    await publish(hidden, to, options, operation);
    const now = await lstat(to.anchor.child(to.name), { bigint: true });
    return fingerprintOf(statMatchesFingerprint(options.source, now) ? now : linked);
  } finally {
    await ignoring(unlink(hidden), "ENOENT");
  }
}

/** Returns whether two host paths are links of one file, between which rename(2) does nothing. */
export async function areLinked(one: Buffer, other: Buffer): Promise<boolean> {
  const statOf = (host: Buffer) => ignoring(lstat(host, { bigint: true }), "ENOENT");
  const [a, b] = await Promise.all([statOf(one), statOf(other)]);
  return a !== undefined && a.nlink > 1n && a.dev === b?.dev && a.ino === b.ino;
}
