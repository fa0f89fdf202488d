/**
 * The main thread's part of the fast path, which serves an epoch over a cached data set without the
 * service: the thread that reads a request answers it from shared memory (responder.ts).
 *
 * Rights are checked only by the service. When it has opened a small file of a generation for
 * a thread, that thread gets a permit for the others. The permit ends before a revocation could have
 * returned, or the thread's groups are due to be read again, which is within a second. The next open then
 * goes to the service again. That also reports the generation as used, and notices a sync.
 *
 * The answers are accounted for afterwards, but before any later request is served.
 */
import { SmallFile } from "../../../client/files/small-files.ts";
import type { FileHandle } from "../../../client/file-system.ts";
import { type InodeId, isDataSetId } from "../../../lib/ids.ts";
import { firstGivenHandle } from "../../handle-numbers.ts";
import type { FastPathHooks, Served, ServedMount } from "../calls/served-mount.ts";
import type { Header } from "../protocol/requests.ts";
import type { Answer } from "./answer-log.ts";
import { sharedNowMs } from "./file-table.ts";
import { GivenHandles } from "./given-handles.ts";
import type { ResponderMemory } from "./responder.ts";
import { Tables } from "./tables.ts";

/** If more users than this profile their processes, the fast path pauses for everybody. */
const maxTracedUsers = 15;

export interface FastPathOptions {
  /** The mounted directory. */
  readonly root: InodeId;
  readonly hidesCallers: boolean;
}

export class FastPath implements FastPathHooks {
  readonly handles: GivenHandles;
  /** Undefined while there is no table. */
  memory: ResponderMemory | undefined;
  /** Called when `memory` has been replaced. */
  onChange: () => void = () => undefined;
  readonly #mount: ServedMount;
  readonly #options: FastPathOptions;
  readonly #tables: Tables;
  readonly #limit = new Float64Array(new SharedArrayBuffer(8 * (1 + maxTracedUsers))).fill(-1, 1);
  #isPaused = false;

  constructor(mount: ServedMount, options: FastPathOptions) {
    this.#mount = mount;
    this.#options = options;
    this.handles = new GivenHandles(mount);
    this.#tables = new Tables(options.root, () => this.#publish());
    mount.activity.onTracing = () => this.#leaveTraced();
    this.#leaveTraced();
    // The service must see the lookup and the open of a retry.
    mount.openRetries.onRefused = (thread) => this.#revoke(thread);
  }

  /** Lets requests with lower ids than `limit` be answered. */
  allowUpTo(limit: number): void {
    this.#limit[0] = this.#isPaused ? 0 : limit;
  }

  isOpen(file: InodeId): boolean {
    return this.handles.isOpen(file);
  }

  onOpened(header: Header, handle: number, file: FileHandle): void {
    if (!(file instanceof SmallFile)) return;
    const { opening } = file;
    const { own, callers } = this.#mount;
    const table = this.#tables.onOpen(opening, own.opened(handle));
    if (table === undefined) return;
    const { files, snapshot, entry } = opening;
    void files.openPacks.prepare(snapshot.copyOf(entry).blockFile);
    const nowMs = sharedNowMs();
    const grantedMs = files.sources.grants.grantedMs(snapshot);
    table.setCurrentUntil(snapshot.first === snapshot.access.current ? nowMs + grantedMs : 0);
    table.permit(header, nowMs + Math.min(grantedMs, callers.knownMs(header)));
  }

  /** A line of the access log needs more than an `Answer` has, so the service gets those requests. */
  #leaveTraced(): void {
    const { traced } = this.#mount.activity;
    const uids = traced.filter((each) => each !== "all");
    this.#isPaused = uids.length < traced.length || uids.length > maxTracedUsers;
    this.allowUpTo(0);
    this.#limit.fill(-1, 1).set(uids.slice(0, maxTracedUsers), 1);
  }

  /** Sends a thread's next requests to the service. */
  #revoke(pid: number): void {
    for (const table of this.#tables.all) table.revoke(pid);
  }

  /** Prepares the service for a request. Returns what the request must wait for, if anything. */
  prepare({ node, pid, unique }: Header, body: Served): Promise<unknown> | undefined {
    if (!isDataSetId(node)) return undefined;
    // A reader may have crashed between logging this open and answering it.
    if (body.kind === "open") this.handles.forget(firstGivenHandle + Math.abs(unique));
    // The caller may be a copy, which is shown an ACL (copied-modes.ts).
    if (body.kind === "listxattr") this.#revoke(pid);
    const { handle = 0 } = body.kind === "copyFileRange" ? body.from : "handle" in body ? body : {};
    return handle >= firstGivenHandle ? this.handles.adopt(handle, node) : undefined;
  }

  account({ kind, node, handle, size, errno, ms, uid }: Answer): void {
    const { activity } = this.#mount;
    activity.fastRequests++;
    activity.count(kind, { ms, errno, size });
    if (kind === "open") this.handles.opened(handle, node);
    else if (kind === "release")
      this.handles.release(node, { kind, handle, flockOwner: undefined })?.catch(() => undefined);
    else if (kind === "read") {
      const isFirst = this.handles.noteRead(handle);
      const kept = this.#tables.covering(node);
      const row = kept?.table.rowOf(node);
      if (kept === undefined || row === undefined) return;
      const { table, opening } = kept;
      const { files, user } = opening;
      const { mountId } = opening.snapshot.access.root;
      files.countRead(opening, size, isFirst);
      files.sources.byFile.add("readBytes", uid, { inode: node, mountId }, size);
      if (!isFirst) return;
      files.openPacks.touch(table.blockFileOf(row));
      files.sources.scans?.onRead(user.masters, table.statusOf(row));
    }
  }

  #publish(): void {
    const tables = this.#tables.all.map(({ memory }) => memory);
    const kept = tables[0] && this.#tables.covering(tables[0].first);
    const { nameMs, attributesMs, clusterTag } = this.#mount.lifetimes;
    this.memory = kept && {
      tables,
      packs: kept.opening.files.openPacks.share(),
      limit: this.#limit,
      lifetimes: this.#mount.squashed ? undefined : { nameMs, attributesMs, clusterTag },
      hidesCallers: this.#options.hidesCallers,
      mounted: this.#options.root,
    };
    this.onChange();
  }
}
