/**
 * The directories of a local store, each opened before something is done in it, so that nobody can lead out of the root
 * meanwhile (anchor.ts). System errors become WeirErrors that begin with `operation`.
 */
import { constants } from "node:fs";
import { lstat, mkdir, open } from "node:fs/promises";
import { hasCode, toWeirError } from "../../lib/errors.ts";
import { type Anchor, openAnchor } from "./anchor.ts";
import { needPermit } from "../errors.ts";
import type { LocalChanges } from "./removal.ts";
import { OwnedDirectories } from "./owned-directories.ts";
import { placesOf, splitPath } from "../paths.ts";
import type { Going } from "../types.ts";
import { stagingDirectory } from "../../lib/reserved-names.ts";

export class LocalDirectories {
  /** Absolute, latin1, without symbolic links. */
  readonly #root: string;
  readonly #owned = new OwnedDirectories();

  constructor(root: string) {
    this.#root = root;
  }

  /** Runs `use` on the opened directory `path`. */
  async within<T>(
    path: string,
    operation: string,
    use: (anchor: Anchor) => Promise<T>,
  ): Promise<T> {
    placesOf(path, operation);
    try {
      const anchor = await openAnchor(this.#root, path, operation);
      try {
        return await use(anchor);
      } finally {
        await anchor.close();
      }
    } catch (thrown) {
      throw toWeirError(thrown, operation);
    }
  }

  /** As `within`, for changes of what the directory holds. */
  changing<T>(path: string, operation: string, use: (anchor: Anchor) => Promise<T>): Promise<T> {
    return this.within(path, operation, (anchor) =>
      this.#owned.changing(path, anchor, () => use(anchor)),
    );
  }

  /** As `within`, on the directory that holds `path`; for the root, on itself with the name "". */
  at<T>(
    path: string,
    operation: string,
    use: (host: Buffer, anchor: Anchor, name: string) => Promise<T>,
  ): Promise<T> {
    if (path === "") {
      const dot = Buffer.from("/.");
      return this.within("", operation, (anchor) =>
        use(Buffer.concat([anchor.self, dot]), anchor, ""),
      );
    }
    placesOf(path, operation);
    const { parent, name } = splitPath(path);
    return this.within(parent, operation, (anchor) => use(anchor.child(name), anchor, name));
  }

  /** Makes the directory and those above it that are not there. */
  async makeParents(path: string, operation: string, going: Going): Promise<void> {
    if (path === "") return;
    try {
      await this.within(path, operation, () => Promise.resolve());
    } catch (thrown) {
      if (!hasCode(thrown, "NotFound")) throw thrown;
      await this.makeParents(splitPath(path).parent, operation, going);
      await this.make(path, operation, going);
    }
  }

  /** An existing directory is fine. */
  async make(path: string, operation: string, going: Going): Promise<void> {
    const { parent, name } = splitPath(path);
    await this.changing(parent, operation, async (anchor) => {
      const host = anchor.child(name);
      needPermit(going, operation);
      try {
        await mkdir(host, path === stagingDirectory ? 0o700 : 0o755);
        await syncDirectory(anchor);
      } catch (thrown) {
        const exists = (thrown as NodeJS.ErrnoException).code === "EEXIST";
        if (!exists || !(await lstat(host)).isDirectory()) throw thrown;
      }
    });
  }

  /** What removals need, in the name of one call. */
  changes(operation: string): LocalChanges {
    return {
      changing: (path, use) => this.changing(path, operation, use),
      sync: syncDirectory,
      operation,
    };
  }
}

/** Makes what was done to the names of a directory durable. */
export async function syncDirectory(anchor: Anchor): Promise<void> {
  const handle = await open(anchor.self, constants.O_RDONLY | constants.O_DIRECTORY);
  try {
    await handle.sync();
  } finally {
    await handle.close();
  }
}
