/**
 * Translates local paths inside Weir mounts to namespace paths. It resolves a path as the kernel
 * would, but asks the masters about everything inside a mount, so a dead mount cannot block it.
 */
import { readlink } from "node:fs/promises";
import { dirname, join, relative } from "node:path";
import type { WeirClient } from "../../client/client.ts";
import { fromText } from "../../client/path-names.ts";
import { undefinedOn, WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { askAboutMount, servedMounts } from "../../lib/os/mount-presence.ts";
import { isWeirMount, type Mounted } from "../../lib/os/mount-table.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { isWithin, showPath } from "../paths.ts";

/**
 * Whether to follow a symbolic link in a path's last component: always (`all`), never (`none`), or
 * only if the link is outside every Weir mount (`local`).
 */
export type Follow = "all" | "local" | "none";

/** Maximum number of symbolic links followed in one path, as in Linux (path_resolution(7)). */
const maxLinks = 40;
const presenceTimeoutMs = 3000;

export class MountPaths {
  readonly #mounts: readonly Mounted[];
  readonly #client: () => Promise<WeirClient>;
  readonly #roots = new Map<Mounted, string>();

  /** `client` connects to the cluster. It is called only if a path leads into a Weir mount. */
  constructor(mounts: readonly Mounted[], client: () => Promise<WeirClient>) {
    this.#mounts = mounts;
    this.#client = client;
  }

  /**
   * Returns the namespace path for `text`, or `text` itself if it enters no Weir mount. Both are
   * ordinary text, not latin1. The path need not exist.
   * @throws WeirError `InvalidArgument` if the path is ambiguous, leaves the mount or is in another
   *   cluster; `Unavailable` if the mount does not respond
   */
  async translate(cwd: string, text: string, follow: Follow): Promise<string> {
    return (await this.#resolve(cwd, text, follow))?.path ?? text;
  }

  /**
   * Translates a path that is about to be removed or moved. A link in the last component is not
   * followed, even with the trailing slash that shell completion adds.
   * @throws WeirError as `translate` does; `InvalidArgument` for `.`, `..` and a mount point, which
   *   rmdir(2) and rename(2) refuse too
   */
  async translateForRemoval(cwd: string, text: string): Promise<string> {
    const found = await this.#resolve(cwd, text.replace(/(?<=[^/])\/+$/, ""), "none");
    if (found === undefined) return text;
    const { local, path } = found;
    const hint = `Hint: if you mean the directory in Weir, write weir:${path}`;
    if (/(^|\/)\.\.?\/*$/.test(text)) throw invalid(`it ends in "." or "..". ${hint}`);
    if (this.#mountOf(local)?.mountPoint === local) {
      throw invalid(`it is a local mount point, which weir fuse unmount detaches. ${hint}`);
    }
    return path;
  }

  /** Returns the resolved local path and its namespace path, if `text` enters a Weir mount. */
  async #resolve(cwd: string, text: string, follow: Follow) {
    const isAbsolute = text.startsWith("/");
    const names = text.split("/");
    const budget = { links: maxLinks };
    let local = isAbsolute ? "/" : cwd;
    /** The shortest prefix of `text` that is inside a mount. */
    let entrance: string | undefined;
    for (const [index, name] of names.entries()) {
      local = await this.#step(local, name, index === names.length - 1 ? follow : "all", budget);
      if (this.#mountOf(local) !== undefined) entrance ??= names.slice(0, index + 1).join("/");
    }
    if (entrance === undefined) return undefined;
    const path = await this.#namespacePath(local);
    if (path === undefined) throw invalid(`it leads out of the mount, to "${local}"`);
    // A path such as /mnt/weir/a is ambiguous if /mnt/weir is both a local mount point and a
    // directory in Weir's namespace. Reject it rather than act on the wrong file.
    const differs = isAbsolute && path !== join(text, ".");
    if (differs && (await this.#stat(join("/", entrance))) !== undefined) {
      throw invalid(
        `"${entrance}" is both a local mount and a path in Weir. Hint: write weir:${path} or weir:${text}`,
      );
    }
    return { local, path };
  }

  /** Resolves one name in a local directory whose own path has no symbolic links. */
  async #step(
    directory: string,
    name: string,
    follow: Follow,
    budget: { links: number },
  ): Promise<string> {
    if (name === "" || name === ".") return directory;
    if (name === "..") return dirname(directory);
    const local = join(directory, name);
    const target = await this.#linkTarget(local, follow);
    if (target === undefined) return local;
    // Too many links: stop resolving. The loop is reported later, when the path is used.
    if (budget.links-- <= 0) return local;
    const names = target.split("/");
    let at = target.startsWith("/") ? "/" : directory;
    for (const [index, each] of names.entries()) {
      at = await this.#step(at, each, index === names.length - 1 ? follow : "all", budget);
    }
    return at;
  }

  async #linkTarget(local: string, follow: Follow): Promise<string | undefined> {
    if (follow === "none" || this.#mounts.some((each) => each.mountPoint === local))
      return undefined;
    const path = await this.#namespacePath(local);
    if (path === undefined) return readlink(local).catch(() => undefined);
    const status = follow === "all" ? await this.#stat(path) : undefined;
    return status?.kind === "symlink" ? decoded(status.target!) : undefined;
  }

  async #stat(path: string) {
    const ifInvisible = undefinedOn("NotFound", "NotDirectory", "PermissionDenied");
    return (await this.#client()).stat(fromText(path)).catch(ifInvisible);
  }

  #mountOf(local: string): Mounted | undefined {
    // Find the last mount that contains the path. Ignore "/", which contains every path and may
    // appear in the mount table after the mounts that cover it.
    const top = this.#mounts.findLast(
      ({ mountPoint }) => mountPoint !== "/" && isWithin(local, mountPoint),
    );
    return isWeirMount(top) ? top : undefined;
  }

  async #namespacePath(local: string): Promise<string | undefined> {
    const mount = this.#mountOf(local);
    if (mount === undefined) return undefined;
    if (!this.#roots.has(mount)) this.#roots.set(mount, await this.#rootOf(mount));
    return join(this.#roots.get(mount)!, relative(mount.mountPoint, local));
  }

  /** Returns the current path of the mounted directory, which may have been renamed. */
  async #rootOf(mount: Mounted): Promise<string> {
    const { device, mountPoint, root = "." } = mount;
    const pid = (await servedMounts([mount])).get(device);
    const presence =
      pid === undefined ? undefined : await askAboutMount(device, pid, presenceTimeoutMs);
    const hint = "or write a path in Weir as weir:/PATH";
    if (presence === undefined) {
      const reason = `the mount at "${mountPoint}" does not respond. Hint: see weir fuse ls, ${hint}`;
      throw new WeirError("Unavailable", fromText(reason));
    }
    // Do a read first, so that the client connects to a master that has the cluster's state. Only
    // such a master can report the cluster id below.
    await this.#stat("/");
    const { masters } = await this.#client();
    const limits = { deadlineMs: 30_000, idempotent: true };
    const { clusterId } = await masters.call(masterApi.status, { exact: false }, limits);
    if (clusterId !== presence.clusterId) {
      throw invalid(
        `the mount at "${mountPoint}" belongs to another cluster. Hint: select it with --config, ${hint}`,
      );
    }
    const inode = presence.rootInode as InodeId;
    return join(decoded((await masters.call(masterApi.pathOf, { inode }, limits)).path), root);
  }
}

function decoded(path: string): string {
  const text = showPath(path);
  if (fromText(text) !== path) throw invalid(`it leads through "${text}", which is not UTF-8`);
  return text;
}

function invalid(reason: string): WeirError {
  return new WeirError("InvalidArgument", fromText(reason));
}
