/** Deletes abandoned hidden files in a local directory (../sweep.ts). */
import { undefinedOn } from "../../lib/errors.ts";
import { refuseIfAborted, requirePermit } from "../errors.ts";
import { joinPath } from "../paths.ts";
import { hiddenKindOf, sweepFiles, sweepPageLength } from "../sweep.ts";
import type { SweepOptions, SweepPage } from "../types.ts";
import { type Anchor, namesIn } from "./anchor.ts";
import type { LocalDirectories } from "./directories.ts";
import { ownChanges } from "./own-changes.ts";
import { lstatIfAny } from "./removal.ts";

export async function sweepDirectory(
  directories: LocalDirectories,
  path: string,
  options: SweepOptions,
  operation: string,
): Promise<SweepPage> {
  const sweep = async (anchor: Anchor) => {
    const hidden: string[] = [];
    for await (const name of namesIn(anchor, 1024)) {
      refuseIfAborted(options.signal, operation);
      if (name > (options.after ?? "") && hiddenKindOf(path, name)) hidden.push(name);
    }
    const names = hidden.sort().slice(0, sweepPageLength);
    // The mtime is that of the user's file, even while a temporary file is being finished.
    const changedMsOf = async (name: string) => {
      const stat = await lstatIfAny(anchor.child(name));
      return stat?.isDirectory() === false ? stat.ctimeMs : undefined;
    };
    const remove = (name: string) =>
      directories.changing(path, operation, (writable) => {
        requirePermit(options, operation);
        return ownChanges.unlink({ anchor: writable, path: joinPath(path, name) });
      });
    const candidates = await sweepFiles(path, { names, changedMsOf, remove }, options);
    return { candidates, after: hidden.length > names.length ? names.at(-1) : undefined };
  };
  const page = directories.within(path, operation, sweep);
  return (await page.catch(undefinedOn("NotFound", "NotDirectory"))) ?? { candidates: [] };
}
