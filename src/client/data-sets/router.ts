/**
 * Answers the masters' read calls for the files of data sets, from their indexes. It sits in the master
 * connection, so the mount, the SDK and the gateways need no code of their own for them.
 *
 * A master that reaches the root of a data set stops there, and responds with the `rest` of the path.
 * From then on, the client knows the root and asks no master.
 */
import { type Entry, UnreadablePart } from "../../data-sets/index-reader.ts";
import type { Infer, Schema } from "../../lib/codec/schema.ts";
import { toWeirError, undefinedOn, WeirError } from "../../lib/errors.ts";
import { type InodeId, isDataSetId } from "../../lib/ids.ts";
import { quoted } from "../../lib/truncate-text.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import type {
  CallOptions,
  CallRouter,
  MasterConnection,
} from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { FileLayout, Segment } from "../../rpc/protocol/types/layouts.ts";
import type { FileStatus, Usage } from "../../rpc/protocol/namespace.ts";
import type { Method } from "../../rpc/tcp/method.ts";
import { generationsName, isGenerationsId, isStableId, plainIdOf } from "../../lib/stable-paths.ts";
import { type Destination, GenerationsDirectory } from "./generations-directory.ts";
import { generationsStatusOf } from "./statuses.ts";
import type { Grants } from "./grants.ts";
import type { Access, Snapshot } from "./snapshot.ts";
import pMap from "p-map";
import {
  maxSymlinks,
  resolveIn,
  type ResolveOptions,
  tooManyLinks,
} from "../../data-sets/selection.ts";
import { unmarked } from "../../security/public-copies.ts";
import { cachedBytesIn } from "../../rpc/protocol/cached-bytes.ts";
import { noPolicy } from "../../rpc/protocol/path-policy.ts";

type Api = typeof masterApi;
type Request<Name extends keyof Api> = Infer<Api[Name]["request"]>;
type Response<Name extends keyof Api> = Api[Name] extends { response: Schema<infer S> } ? S : never;

/** Returns undefined if the call is for the masters alone. */
type Route<Name extends keyof Api> = (
  masters: MasterConnection,
  request: Request<Name>,
  send: (request: Request<Name>, limits?: Partial<CallOptions>) => Promise<Response<Name>>,
) => Promise<Response<Name>> | undefined;

const maxPageSize = 500;
const locateDeadlineMs = 30_000;

export class DataSetRouter implements CallRouter {
  readonly #grants: Grants;
  readonly #generations: GenerationsDirectory;

  constructor(grants: Grants, operationTimeoutMs: number) {
    this.#grants = grants;
    this.#generations = new GenerationsDirectory(grants, operationTimeoutMs);
  }

  route<Q, S>(masters: MasterConnection, method: Method<Q, S>, request: Q, options: CallOptions) {
    const route = this.#routes[method.name as keyof Api] as Route<never> | undefined;
    if (route === undefined) return undefined;
    const send = (changed: Q, limits?: Partial<CallOptions>) =>
      masters.send(method, changed, limits ? { ...options, ...limits } : options);
    const attempt = () => route(masters, request as never, send) as Promise<S> | undefined;
    return attempt()?.catch(async (error: unknown) => {
      if (!(error instanceof UnreadablePart)) throw error;
      await this.#grants.repair(masters, error);
      return attempt()!;
    });
  }

  readonly #routes: { readonly [Name in keyof Api]?: Route<Name> } = {
    lookup: async (masters, request, send) => {
      const { parent, name } = request;
      const recall = ({ chain, path, appliedIndex }: Access) => {
        const level = chain.findIndex(({ inode }) => inode === parent);
        const isOnTheWay = level > 0 && path.split("/").at(-level) === name;
        return isOnTheWay ? { appliedIndex, status: chain[level - 1]! } : undefined;
      };
      const isDots = name === "." || name === "..";
      const isGenerations = name === generationsName && !isDataSetId(parent);
      // A program on its way to an older generation does not use the current one.
      const use = isGenerations ? { isUse: false } : undefined;
      let snapshot =
        isDots && !isDataSetId(parent) ? undefined : await this.#known(masters, parent, use);
      if (snapshot === undefined) {
        const ask = (limits?: Partial<CallOptions>) => send(request, limits);
        const found: Response<"lookup"> = await this.#grants.askOrRecall(masters, ask, recall);
        if (found.rest === undefined) return found;
        snapshot = await this.#grants.snapshotOf(masters, parent, use);
      }
      if (isGenerations)
        return { ...at(snapshot), status: generationsStatusOf(snapshot.access.root) };
      const key = await directoryKey(snapshot, parent);
      if (isDots) {
        const own = await statusOf(snapshot, parent);
        const status = name === "." ? own : await statusOf(snapshot, own.parent!);
        return { ...at(snapshot), status };
      }
      if (isGenerationsId(parent))
        return { ...at(snapshot), status: await this.#generations.lookUp(snapshot, name) };
      const entry = name.includes("/") ? undefined : await snapshot.index.lookUp(key + name);
      if (entry === undefined) throw missing(name);
      await snapshot.prepare([entry]);
      const layout = request.withLayout && isFile(entry) && snapshot.layoutOf(entry);
      return {
        appliedIndex: snapshot.access.appliedIndex,
        status: snapshot.statusOf(snapshot.remember(entry), parent),
        layout: layout || undefined,
      };
    },

    resolve: async (masters, request, send) => {
      let { path } = request;
      for (let links = 0; links <= maxSymlinks; links++) {
        const below = (await this.#below(masters, path)) ?? (await send({ ...request, path }));
        if (below.rest === undefined) return below as Response<"resolve">;
        const { follow = false, noSymlinks } = request;
        const options = { follow, noSymlinks, shown: request.path };
        const root = below.status.inode;
        const found = await this.#generations.resolve(masters, root, below.rest, options);
        if (found.kind === "generations") {
          const status = generationsStatusOf(found.snapshot.access.root);
          return { ...at(found.snapshot), status, parent: root, xattrs: request.xattrs && [] };
        }
        if (found.kind !== "entry") {
          path = found.kind === "outside" ? found.path : found.snapshot.access.path;
          continue;
        }
        const { snapshot, entry, isStable } = found;
        const parent = await snapshot.parentOf(entry, isStable);
        // A program that only reads the file needs no request for its attributes.
        if (request.forReading !== true || request.xattrs) await snapshot.prepare([entry]);
        const hasLayout = request.forReading === true && request.withLayout === true;
        return {
          ...at(snapshot),
          status: request.xattrs
            ? withEtag(snapshot, entry, parent)
            : snapshot.statusOf(entry, parent),
          parent,
          layout: hasLayout && isFile(entry) ? snapshot.layoutOf(entry) : undefined,
          xattrs: request.xattrs && [],
        };
      }
      throw tooManyLinks(request.path);
    },

    resolveFiles: (masters, request, send) => this.#resolveFiles(masters, request, send),

    list: async (masters, request, send) => {
      const { directory, after = "" } = request;
      let snapshot = await this.#known(masters, directory);
      if (snapshot === undefined) {
        const page = await send(request);
        if (page.status?.isIndexed !== true) return page;
        snapshot = await this.#grants.snapshotOf(masters, directory);
      }
      const key = await directoryKey(snapshot, directory);
      const limit = Math.min(Math.max(request.limit, 1), maxPageSize);
      if (isGenerationsId(directory)) {
        const left = (await this.#generations.list(snapshot)).filter(({ name }) => name > after);
        const [entries, status] = [left.slice(0, limit), await statusOf(snapshot, directory)];
        return { ...at(snapshot), entries, more: left.length > limit, status };
      }
      const children = isDataSetId(directory)
        ? await snapshot.index.children(key, after, limit + 1)
        : (await snapshot.index.children(key, after, limit + 2)).filter(isUnreserved);
      if (request.namesOnly !== true) await snapshot.prepare(children.slice(0, limit));
      const entries = children.slice(0, limit).map((entry) => ({
        name: entry.key.slice(key.length, entry.object ? undefined : -1),
        status: request.xattr
          ? withEtag(snapshot, entry, directory)
          : snapshot.statusOf(entry, directory),
      }));
      const own = await statusOf(snapshot, directory, { isPrepared: request.namesOnly !== true });
      // The S3 API shows only an empty directory as a key of its own.
      const status =
        after === "" && entries.length === 0 ? own : { ...own, prefix: "implicit" as const };
      return { ...at(snapshot), entries, more: children.length > limit, status };
    },

    getStatus: async (masters, request, send) => {
      const { inode, access = 0 } = request;
      if (!isDataSetId(inode)) {
        const recall = ({ chain, appliedIndex }: Access) => {
          const status = chain.find((each) => each.inode === inode);
          // A grant proves only that its user may search these directories.
          return (access & ~permission.execute) === 0
            ? status && { appliedIndex, status }
            : undefined;
        };
        return this.#grants.askOrRecall(masters, (limits) => send(request, limits), recall);
      }
      const snapshot = await this.#grants.snapshotOf(masters, inode);
      const status = await statusOf(snapshot, inode);
      requireReadOnly(status, access);
      return { ...at(snapshot), status };
    },

    layout: (masters, { inode, offset, access = 0, changed, verified }) =>
      this.#ifIndexed(masters, inode, async (snapshot) => {
        const entry = await snapshot.entryOf(inode);
        const operation = `Cannot read ${quoted(snapshot.pathOf(entry))}`;
        if (entry.object === undefined)
          throw new WeirError("IsDirectory", `${operation}: it is a directory`);
        if (!isFile(entry))
          throw new WeirError("InvalidArgument", `${operation}: it is a symbolic link`);
        if (changed !== undefined) {
          // A worker also refuses a public copy in this way if the file is private.
          if (unmarked(changed) === undefined) throw snapshot.changed(entry);
          await snapshot.admit(entry);
        }
        if ((access & permission.execute) !== 0) await snapshot.prepare([entry]);
        const layout = snapshot.ownLayoutOf(entry, offset);
        requireReadOnly(layout.status, access);
        if (verified !== true) return { ...at(snapshot), layout };
        const [located] = await locate(masters, [layout]);
        const windowEnd = layout.segments.reduce((_, each) => each.fileOffset + each.length, 0);
        const end = windowEnd < layout.status.size ? windowEnd : undefined;
        return { ...at(snapshot), layout: { ...layout, segments: located!.segments, end } };
      }),

    cacheStates: (masters, { inodes }, send) =>
      inodes.some((inode) => isDataSetId(inode))
        ? this.#cacheStates(masters, inodes, send)
        : undefined,

    policyOf: (masters, request, send) =>
      this.#ifIndexed(masters, request.inode, async ({ access }) => ({
        ...(await send({ ...request, inode: access.root.inode })),
        own: noPolicy,
      })),

    allowedActions: (masters, request, send) =>
      this.#ifIndexed(masters, request.inode, async (snapshot) => {
        const entry = await snapshot.entryOf(request.inode);
        // Cached files stay readable while the UFS is down, so only a clear refusal counts.
        if (isFile(entry) && (await snapshot.isDenied(entry).catch(() => false)))
          return { actions: [] };
        const { actions } = await send({ ...request, inode: snapshot.access.root.inode });
        // Policies apply to a data set as a whole.
        return { actions: actions.filter((each) => each !== "pin" && each !== "unpin") };
      }),

    syncInterval: (masters, request, send) =>
      this.#ifIndexed(masters, request.directory, ({ access }) =>
        send({ ...request, directory: access.root.inode }),
      ),

    persistProgress: (masters, request, send) =>
      this.#ifIndexed(masters, request.inode, async (snapshot) => ({
        ...(await send({ ...request, inode: snapshot.access.root.inode })),
        status: await statusOf(snapshot, request.inode),
      })),

    pendingChanges: (masters, request, send) =>
      this.#ifIndexed(masters, request.inode, ({ access }) =>
        send({ ...request, inode: access.root.inode }),
      ),

    // Only shared locks are granted in a data set (client/locks/file-locks.ts).
    sessionLocks: (masters, { inode }) =>
      this.#ifIndexed(masters, inode, (snapshot) =>
        Promise.resolve({ ...at(snapshot), held: [], waits: [] }),
      ),

    pathOf: (masters, { inode }) =>
      this.#ifIndexed(masters, inode, async (snapshot) => {
        const { access, first } = snapshot;
        if (isGenerationsId(inode)) return { path: `${access.path}/${generationsName}` };
        const entry = await snapshot.entryOf(inode);
        const isStable = isStableId(inode) || entry.position < 0 || first !== access.current;
        return { path: snapshot.pathOf(entry, isStable) };
      }),

    isWithin: (masters, request, send) =>
      this.#ifIndexed(masters, request.inode, async (snapshot) => {
        const { root, chain } = snapshot.access;
        if (!isDataSetId(request.directory)) {
          const isAbove = chain.some(({ inode }) => inode === request.directory);
          return isAbove ? { isWithin: true } : send({ ...request, inode: root.inode });
        }
        const above = await this.#grants.snapshotOf(masters, request.directory);
        const { key } = await snapshot.entryOf(request.inode);
        const prefix = await directoryKey(above, request.directory);
        const isBelow = isGenerationsId(request.directory)
          ? above.access.root.inode === root.inode
          : above.first === snapshot.first && !isGenerationsId(request.inode);
        return { isWithin: isBelow && key.startsWith(prefix) };
      }),

    usageOf: async (masters, request, send) => {
      const others = request.inodes.filter((inode) => !isDataSetId(inode));
      if (others.length === request.inodes.length) return send(request);
      const response = others.length > 0 ? await send({ ...request, inodes: others }) : undefined;
      const usages = new Map(response?.usages.map((each) => [each.inode, each]));
      for (const inode of request.inodes.filter((each) => isDataSetId(each))) {
        const usage = await usageOf(await this.#grants.snapshotOf(masters, inode), inode);
        usages.set(inode, { inode, usage, complete: true });
      }
      const all = request.inodes.flatMap((inode) => usages.get(inode) ?? []);
      return { appliedIndex: response?.appliedIndex ?? 0, usages: all };
    },

    statFs: (masters, request, send) =>
      request.inode &&
      this.#ifIndexed(masters, request.inode, ({ access }) =>
        send({ ...request, inode: access.root.inode }),
      ),

    renewBlockToken: (_masters, { token }) =>
      token.dataSet && this.#grants.renew(token).then((renewed) => ({ token: renewed })),
  };

  #ifIndexed<T>(
    masters: MasterConnection,
    inode: InodeId,
    answer: (snapshot: Snapshot) => Promise<T>,
  ): Promise<T> | undefined {
    return isDataSetId(inode) ? this.#grants.snapshotOf(masters, inode).then(answer) : undefined;
  }

  /** Returns the generation of an entry or of a known root. A root may have become an ordinary directory. */
  async #known(
    masters: MasterConnection,
    inode: InodeId,
    use?: { isUse: boolean },
  ): Promise<Snapshot | undefined> {
    if (!this.#grants.covers(inode)) return undefined;
    const snapshot = this.#grants.snapshotOf(masters, inode, use);
    return isDataSetId(inode) ? snapshot : snapshot.catch(undefinedOn("NotFound"));
  }

  async #cacheStates(
    masters: MasterConnection,
    inodes: readonly InodeId[],
    send: (request: Request<"cacheStates">) => Promise<Response<"cacheStates">>,
  ): Promise<Response<"cacheStates">> {
    const found = await pMap(
      inodes.filter((inode) => isDataSetId(inode)),
      async (inode) => {
        const snapshot = await this.#grants.snapshotOf(masters, inode);
        const entry = await snapshot.entryOf(inode);
        const layout = isFile(entry) ? snapshot.layoutOf(entry) : undefined;
        return { inode, root: snapshot.access.root.inode, layout };
      },
    );
    const others = inodes.filter((inode) => !isDataSetId(inode));
    const { states } = await send({
      inodes: [...new Set([...others, ...found.map(({ root }) => root)])],
    });
    const located = await locate(
      masters,
      found.flatMap(({ layout }) => layout ?? []),
    );
    // A layout covers only the start of a large file, so the rest is extrapolated.
    const cachedBytes = new Map(
      located.map(({ status, segments }) => {
        const sum = (of: (each: Segment) => number) =>
          segments.reduce((total, each) => total + of(each), 0);
        const share =
          sum(cachedBytesIn) /
          Math.max(
            1,
            sum(({ length }) => length),
          );
        return [status.inode, Math.round(share * status.size)];
      }),
    );
    const own = found.map(({ inode, root }) => {
      const pinned = states.find((each) => each.inode === root)?.pinned === true;
      return { inode, pinned, cachedBytes: cachedBytes.get(inode) };
    });
    return { states: [...states.filter(({ inode }) => others.includes(inode)), ...own] };
  }

  /** Divides a path at the root of a known data set, as a master would. */
  async #below(masters: MasterConnection, path: string) {
    const root = this.#grants.rootAbove(path);
    const grant =
      root && (await this.#grants.grantOf(masters, root).catch(undefinedOn("NotFound")));
    if (grant === undefined || !path.startsWith(`${grant.path}/`)) return undefined;
    return { status: grant.root, rest: path.slice(grant.path.length + 1) };
  }

  /** Resolves a path from a directory of a data set. The result says nothing about a path that leaves it. */
  async #resolveFrom(
    masters: MasterConnection,
    start: InodeId,
    path: string,
    options: ResolveOptions,
  ): Promise<Destination | { kind: "other" }> {
    if (!isDataSetId(plainIdOf(start))) {
      const rest = isGenerationsId(start) ? `${generationsName}/${path}` : path;
      return this.#generations.resolve(masters, plainIdOf(start), rest, options);
    }
    const snapshot = await this.#grants.snapshotOf(masters, start);
    const rest = (await directoryKey(snapshot, start)) + path;
    const found = await resolveIn(snapshot.index, rest, options);
    if (!("entry" in found) || found.entry === undefined) return { kind: "other" };
    return { kind: "entry", snapshot, entry: found.entry, isStable: isStableId(start) };
  }

  /** Answers for the paths in one data set. Other found files have no layout, and so are opened singly. */
  async #resolveFiles(
    masters: MasterConnection,
    request: Request<"resolveFiles">,
    send: (request: Request<"resolveFiles">) => Promise<Response<"resolveFiles">>,
  ): Promise<Response<"resolveFiles">> {
    const { paths, parent } = request;
    const isKnown = ({ path }: { path: string }) => this.#grants.rootAbove(path) !== undefined;
    const isLocal = parent === undefined ? paths.every(isKnown) : this.#grants.covers(parent);
    const sent = isLocal ? undefined : await send(request);
    if (sent?.outcomes.every(({ kind }) => kind !== "indexed") === true) return sent;
    const layouts: FileLayout[] = [];
    let shared: Snapshot | undefined;
    const open = async ({ path }: { path: string }, index: number) => {
      const given = sent?.outcomes[index];
      if (given !== undefined && given.kind !== "indexed") return given;
      const below = given ? undefined : parent ? undefined : await this.#below(masters, path);
      const start = given?.root ?? parent ?? below?.status.inode;
      if (start === undefined) throw new WeirError("Busy", "The data set has moved");
      const options = { follow: true, noSymlinks: parent !== undefined, shown: path };
      const rest = given?.rest ?? below?.rest ?? path;
      const found = await this.#resolveFrom(masters, start, rest, options);
      if (found.kind === "entry" && found.entry.object === undefined)
        throw new WeirError("IsDirectory", `Cannot read ${quoted(path)}: it is a directory`);
      if (found.kind !== "entry" || !isFile(found.entry))
        throw new WeirError("Busy", "It needs an ordinary open");
      const { snapshot, entry } = found;
      const layout = snapshot.layoutOf(entry);
      if ((shared ??= snapshot).access.root.inode === snapshot.access.root.inode)
        layouts.push(layout);
      return { kind: "found" as const, inode: layout.status.inode };
    };
    const failed = (thrown: unknown) => {
      if (thrown instanceof UnreadablePart) throw thrown;
      const { code, message } = toWeirError(thrown, "Cannot resolve a path");
      return { kind: "failed" as const, code, message };
    };
    const outcomes = await Promise.all(paths.map((each, i) => open(each, i).catch(failed)));
    const appliedIndex = sent?.appliedIndex ?? (shared ? at(shared).appliedIndex : 0);
    return { appliedIndex, outcomes, lookups: [], layouts, token: shared?.tokenFor(layouts) };
  }
}

/** Asks the workers, through the leader, where they cache files. */
async function locate(masters: MasterConnection, all: readonly FileLayout[]) {
  const layouts = all.map((layout) => ({ ...layout, tokens: undefined }));
  const limits = { deadlineMs: locateDeadlineMs, idempotent: true };
  return all.length === 0
    ? []
    : (await masters.call(masterApi.locateIndexed, { layouts }, limits)).layouts;
}

function isFile({ object }: Entry): boolean {
  return object !== undefined && object.kind !== "symlink";
}

/** An entry of the root with the name of the generations' directory is left to the stable paths. */
function isUnreserved({ key }: Entry): boolean {
  return key !== generationsName && key !== `${generationsName}/`;
}

function at({ access }: Snapshot): { appliedIndex: number } {
  return { appliedIndex: access.appliedIndex };
}

async function statusOf(
  snapshot: Snapshot,
  inode: InodeId,
  { isPrepared = true } = {},
): Promise<FileStatus> {
  if (!isDataSetId(inode)) return snapshot.access.root;
  if (isGenerationsId(inode)) return generationsStatusOf(snapshot.access.root);
  const entry = await snapshot.entryOf(inode);
  if (isPrepared) await snapshot.prepare([entry]);
  const parent = isFile(entry) ? undefined : await snapshot.parentOf(entry, isStableId(inode));
  return snapshot.statusOf(entry, parent);
}

async function usageOf(snapshot: Snapshot, inode: InodeId): Promise<Usage> {
  const entry = await snapshot.entryOf(inode);
  const { rows, files, bytes } = await snapshot.index.rangeOf(entry);
  const none = { unpersistedBytes: 0, unloadedDirectories: 0, unpersistedInodes: 0 };
  return { bytes, files, directories: rows - files, ...none };
}

/** @throws WeirError `NotDirectory` */
async function directoryKey(snapshot: Snapshot, inode: InodeId): Promise<string> {
  if (!isDataSetId(inode)) return "";
  const { key, object } = await snapshot.entryOf(inode);
  if (object === undefined) return key;
  throw new WeirError("NotDirectory", `Cannot use inode ${inode}: it is a file`);
}

function withEtag(snapshot: Snapshot, entry: Entry, parent: InodeId): FileStatus {
  const status = snapshot.statusOf(entry, parent);
  if (!isFile(entry) || !snapshot.access.hasEtags) return status;
  const etag = snapshot.etagOf(entry);
  return { ...status, ufsEtag: etag, firstEtag: etag };
}

function requireReadOnly({ inode, mode }: FileStatus, access: number): void {
  const operation = `Cannot open inode ${inode}`;
  if ((access & permission.write) !== 0)
    throw new WeirError("ReadOnly", `${operation}: its mount is read-only`);
  if ((access & permission.execute) !== 0 && (mode & 0o111) === 0)
    throw new WeirError("PermissionDenied", `${operation}: it is not executable`);
}

function missing(path: string): WeirError {
  return new WeirError("NotFound", `Cannot find ${quoted(path)}: no such file or directory`);
}
