/**
 * The directory in a data set's root with which its stable paths begin (lib/stable-paths.ts).
 *
 * The current generation needs no request. Another number needs one, and is then
 * remembered. An administrator can move a name, so the leader resolves that each time.
 */
import { resolveIn, type ResolveOptions } from "../../data-sets/selection.ts";
import type { Entry } from "../../data-sets/index-reader.ts";
import { lru } from "../../lib/collections/lru.ts";
import { undefinedOn, WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import {
  currentName,
  generationNamed,
  generationsName,
  isLinkName,
  splitStablePath,
} from "../../lib/stable-paths.ts";
import { quoted } from "../../lib/truncate-text.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { Grants } from "./grants.ts";
import type { Snapshot } from "./snapshot.ts";
import { generationStatusOf, linkEntryOf, stableTargetOf, topEntryOf } from "./statuses.ts";

/** Where a path below a data set's root leads. */
export type Destination =
  | { readonly kind: "entry"; snapshot: Snapshot; entry: Entry; isStable: boolean }
  | { readonly kind: "root" | "generations"; snapshot: Snapshot }
  | { readonly kind: "outside"; path: string };

export class GenerationsDirectory {
  readonly #grants: Grants;
  readonly #deadlineMs: number;
  /**
   * The first inode ids, by that of the current generation and the number. Numbers begin again when a
   * mount becomes a data set for the second time, so the root would not do as a key.
   */
  readonly #firsts = lru<string, InodeId>(256);

  constructor(grants: Grants, operationTimeoutMs: number) {
    this.#grants = grants;
    this.#deadlineMs = operationTimeoutMs;
  }

  /** Resolves an ordinary or a stable path below a root. @throws as `resolveIn` and `#find` */
  async resolve(
    masters: MasterConnection,
    root: InodeId,
    path: string,
    options: ResolveOptions,
  ): Promise<Destination> {
    const stable = splitStablePath(path);
    let snapshot = await this.#grants.snapshotOf(masters, root, { isUse: stable === undefined });
    const { path: at } = snapshot.access;
    if (stable !== undefined) {
      const { name, rest } = stable;
      if (name === undefined) return { kind: "generations", snapshot };
      if (name === "..") return { kind: "outside", path: `${at}/${rest ?? ""}` };
      snapshot = await this.#find(snapshot, name);
      if (rest === undefined && isLinkName(name) && (!options.follow || options.noSymlinks))
        return { kind: "entry", snapshot, entry: linkEntryOf(snapshot.generation), isStable: true };
    }
    const found = await (stable === undefined
      ? resolveIn(snapshot.index, path, options)
      : resolveIn(snapshot.index, stable.rest ?? "", { ...options, targetOf: stableTargetOf }));
    if ("outside" in found) {
      const above = stable ? `${at}/${generationsName}/` : at.slice(0, at.lastIndexOf("/") + 1);
      return { kind: "outside", path: found.outside.replace(/^\./, () => `${above}.`) };
    }
    const entry = found.entry ?? (stable && topEntryOf(snapshot.generation));
    if (entry === undefined) return { kind: "root", snapshot };
    return { kind: "entry", snapshot, entry, isStable: stable !== undefined };
  }

  /** Returns the status of a name in the directory. @throws as `#find` */
  async lookUp(current: Snapshot, name: string): Promise<FileStatus> {
    const { access, generation } = await this.#find(current, name);
    const entryOf = isLinkName(name) ? linkEntryOf : topEntryOf;
    return generationStatusOf(access.root, generation, entryOf(generation));
  }

  /** Lists the generations that a user may read, in the order of their names. That keeps none of them. */
  async list(current: Snapshot): Promise<{ name: string; status: FileStatus }[]> {
    const { root, readable, seesPrivate } = current.access;
    const all = await this.#generations(current);
    const entries = all
      .filter(({ first, hasPrivate }) => readable?.includes(first) ?? (seesPrivate || !hasPrivate))
      .flatMap((each) => {
        const isCurrent = each.first === current.first;
        const links = [isCurrent && currentName, each.name !== currentName && each.name];
        const link = generationStatusOf(root, each, linkEntryOf(each));
        return [
          { name: `${each.number}`, status: generationStatusOf(root, each, topEntryOf(each)) },
          ...links
            .filter((name) => typeof name === "string")
            .map((name) => ({ name, status: link })),
        ];
      });
    return entries.sort((a, b) => (a.name < b.name ? -1 : 1));
  }

  /** @throws WeirError `NotFound`; `PermissionDenied` */
  async #find(current: Snapshot, name: string): Promise<Snapshot> {
    const { masters, path } = current.access;
    const key = `${current.first} ${name}`;
    const isCurrent = name === currentName || name === `${current.generation.number}`;
    const first = isCurrent
      ? current.first
      : (this.#firsts.get(key) ?? generationNamed(await this.#generations(current), name)?.first);
    const snapshot =
      first && (await this.#grants.snapshotOf(masters, first).catch(undefinedOn("Stale")));
    if (snapshot === undefined) {
      const reason = `it has no generation ${quoted(name)}; see weir data-set ls`;
      throw new WeirError("NotFound", `Cannot use ${quoted(path)}: ${reason}`);
    }
    if (!isLinkName(name)) this.#firsts.set(key, snapshot.first);
    return snapshot;
  }

  async #generations({ access: { masters, root } }: Snapshot) {
    const limits = { deadlineMs: this.#deadlineMs, idempotent: true };
    const request = { root: root.inode, withUsers: false };
    return (await masters.call(masterApi.generations, request, limits)).generations;
  }
}
