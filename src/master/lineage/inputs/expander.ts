/**
 * Records the files that a job's directory and glob inputs select, before its first attempt, in a
 * list called the manifest, and the hashes of all its input files. Also deletes manifests that are
 * no longer used. Lives for one leader term. A manifest that a previous leader left incomplete is
 * replaced by the job's next run.
 *
 * Recovery reads the manifest, never the directory. If a recorded version is gone, it uses the file
 * at the same path, provided that this has the recorded hash.
 */
import { posix } from "node:path";
import { sleep } from "../../../lib/clock.ts";
import { batchesOf } from "../../../lib/collections/batches.ts";
import { hasCode, undefinedOn } from "../../../lib/errors.ts";
import type { InodeId, LineageId } from "../../../lib/ids.ts";
import { policies, type RetryPolicy } from "../../../lib/retry/policies.ts";
import { Retry } from "../../../lib/retry/retry.ts";
import { lru } from "../../../lib/collections/lru.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import {
  type InputChanges,
  type InputFile,
  inputPageFiles,
} from "../../../rpc/protocol/lineage/inputs.ts";
import { type Actor, uidOf } from "../../../rpc/protocol/namespace.ts";
import { type LeaderContext, repeatWhileLeading } from "../../runtime/leader-loop.ts";
import { type MountTimers, withMountTimeout } from "../../rate-limits/mount-timeout.ts";
import type { LeaderTerm } from "../../runtime/leadership.ts";
import { TimeSlice } from "../../runtime/time-slice.ts";
import { firstIdOf, inputGarbageRange } from "../../state/core/keys.ts";
import type { Inode } from "../../state/core/model.ts";
import type { Lineage } from "../../state/core/records/lineage.ts";
import { inodeOf, may, isDeleted } from "../../state/core/queries.ts";
import { lineageOf } from "../../state/core/lineage-queries.ts";
import { writebackErrorOf } from "../../state/core/op-queries.ts";
import { callerOf, readerOf } from "../../state/lineage/input-commands.ts";
import { withLatestHash } from "../../state/lineage/input-hashes.ts";
import { successorPathsOf } from "../../state/lineage/input-versions.ts";
import {
  fileInputsOf,
  filesAmong,
  hasTreeInputs,
  inputFilesOf,
} from "../../state/lineage/inputs.ts";
import { inputChangesOf } from "./changes.ts";
import { inputError, listInputs } from "./listing.ts";
import { NamespaceView, type NamespaceViewOptions } from "./namespace-view.ts";
import { unwrap } from "../../../rpc/protocol/command-result.ts";
import { draftOf, isPersisted } from "../../state/core/file-states.ts";

const sliceMs = 10;
const sweepEveryMs = 500;
/** Lists a job's inputs again if they have changed meanwhile. The pause lets their writer finish. */
const relisting: RetryPolicy = { firstMs: 200, maxMs: 200, attempts: 6 };
/** A job fails if it has waited this long for one input file to be persisted. */
const persistTimeoutMs = 600_000;

export interface InputExpanderOptions
  extends Omit<LeaderContext, "leaderTerm">,
    MountTimers,
    Omit<NamespaceViewOptions, "rest" | "notBeforeMs"> {
  readonly leaderTerm: Pick<LeaderTerm, "signal">;
}

export interface Upstream {
  /** Runs a job that has not run yet. */
  readonly run: (producer: LineageId) => Promise<unknown>;
  /** Recomputes those of the files that are lost. */
  readonly restore: (inodes: readonly InodeId[]) => Promise<unknown>;
}

export class InputExpander {
  readonly #hashingMs = lru<LineageId, number>(10_000);
  readonly #options: InputExpanderOptions & Pick<NamespaceViewOptions, "rest">;

  constructor(options: InputExpanderOptions) {
    const time = new TimeSlice(options.clock, sliceMs);
    this.#options = { ...options, rest: (signal) => time.rest(signal) };
    void repeatWhileLeading(options, {
      operation: "Cannot delete unused input manifests",
      pauseMs: sweepEveryMs,
      step: () => this.sweep(),
    });
  }

  /**
   * Runs the producers of a job's directory and glob inputs, persists the other selected files, and
   * records the manifest and the hashes. Does nothing if the job has already run or is running.
   * @throws WeirError as `listInputs` and `upstream`; `NotFound` if an input selects nothing;
   *   `VersionConflict` if an input keeps changing; `Unavailable` if one cannot be persisted
   */
  async expand(id: LineageId, upstream: Upstream): Promise<void> {
    const { reader, leaderTerm } = this.#options;
    for (const retry = new Retry(relisting); ;) {
      const record = lineageOf(reader, id);
      if (record?.committed !== false || record.running !== undefined) return;
      const view = this.#viewOf(callerOf(reader, record), leaderTerm.signal);
      await this.#hashFileInputs(view, id, record);
      if (!hasTreeInputs(record)) return;
      const entries = await this.#listComputed(view, id, record, upstream);
      const files = filesAmong(entries);
      try {
        await this.#persist(view, id, files);
        await this.#hashFor(id, view, files);
        await this.#record(view, id, entries);
      } catch (error) {
        const hasChanged = hasCode(error, "VersionConflict", "NotFound", "Stale", "Busy");
        if (!hasChanged || retry.isLast) throw error;
        await this.#pause(retry);
        continue;
      }
      if (files.length > 0) await upstream.restore(files.map(({ inode }) => inode));
      return;
    }
  }

  /**
   * Describes how a job's inputs have changed, as seen by `caller` or else by the job's owner. UFS
   * metadata that is older than `maxAgeMs` is fetched again.
   */
  changes(id: LineageId, caller: Actor, signal: AbortSignal, maxAgeMs = 0): Promise<InputChanges> {
    const { reader } = this.#options;
    const record = lineageOf(reader, id)!;
    const view = this.#viewOf(readerOf(reader, record, caller), signal, maxAgeMs);
    return inputChangesOf(view, id, record);
  }

  /**
   * Syncs the paths of the files that a job has read, with the permissions of its owner. Hashes the
   * files there that may have the recorded content.
   */
  async refresh(record: Lineage): Promise<void> {
    const view = this.#viewOf(
      callerOf(this.#options.reader, record),
      this.#options.leaderTerm.signal,
    );
    const { reader, caller } = view;
    const listed = new Set<string>();
    const candidates: InodeId[] = [];
    for (const page of batchesOf([...inputFilesOf(reader, record)], inputPageFiles)) {
      const present = new Map<InodeId, InputFile>();
      for (const file of page) {
        const above = posix.dirname(file.path);
        // One listing saves a lookup for each file of a directory input.
        if (record.inputs[file.input]!.kind !== undefined && !listed.has(above)) {
          listed.add(above);
          const directory = await view.resolve(above);
          if (directory.found) await view.sync(directory.inode.id);
        }
        for (const path of successorPathsOf(reader, file)) {
          const found = await view.resolve(path);
          if (found.found) present.set(found.inode.id, file);
        }
      }
      await view.loadAttributes([...present.keys()]);
      for (const [id, { size }] of present) {
        const file = inodeOf(reader, id);
        if (file && file.size === size && may(reader, caller, file, permission.read))
          candidates.push(id);
      }
    }
    await view.hash(candidates);
  }

  /** Syncs the names along these paths with the UFS. */
  async sync(paths: readonly string[], caller: Actor, signal: AbortSignal): Promise<void> {
    const view = this.#viewOf(caller, signal);
    for (const path of paths) await view.resolve(path);
  }

  #viewOf(caller: Actor, signal: AbortSignal, maxAgeMs = 0): NamespaceView {
    const notBeforeMs = this.#options.clusterTimeMs() - maxAgeMs;
    return new NamespaceView({ ...this.#options, notBeforeMs }, caller, signal);
  }

  /** Deletes the unused manifests, which releases the files that they list. */
  async sweep(): Promise<void> {
    const { reader, propose, leaderTerm } = this.#options;
    for (const [key] of await reader.iterate(inputGarbageRange, 1000)) {
      while (reader.get(key) !== undefined) {
        const command = { kind: "dropInputs", manifest: firstIdOf(key) } as const;
        if (!(await propose([command], leaderTerm.signal))[0]!.ok) break;
      }
    }
  }

  /** Returns and resets the time for which a job has waited for the hashes of its inputs. */
  takeHashingMs(id: LineageId): number {
    const ms = this.#hashingMs.get(id) ?? 0;
    this.#hashingMs.delete(id);
    return Math.round(ms);
  }

  /** This is the first read of a new input, so a slow UFS delays it, and not the job's own read. */
  async #hashFor(id: LineageId, view: NamespaceView, files: readonly { inode: InodeId }[]) {
    const { clock } = this.#options;
    const startMs = clock.monotonicMs();
    await view.hash(files.map(({ inode }) => inode));
    this.#hashingMs.set(id, (this.#hashingMs.get(id) ?? 0) + clock.monotonicMs() - startMs);
  }

  async #hashFileInputs(view: NamespaceView, lineage: LineageId, record: Lineage): Promise<void> {
    await this.#hashFor(lineage, view, fileInputsOf(record));
    if (
      record.inputs.every(
        (each) => withLatestHash(view.reader, each, record.owner).hash === each.hash,
      )
    )
      return;
    await this.#propose(lineage, [{ kind: "recordHashes", files: [], lineage }]);
  }

  async #listComputed(view: NamespaceView, id: LineageId, record: Lineage, upstream: Upstream) {
    for (const retry = new Retry(policies.costlyRace); ;) {
      const { files, producers, unrun, absent } = await listInputs(view, id, record);
      for (const [producer, { path }] of producers) {
        // A job may wait only for jobs recorded before it (smaller ids), so that two jobs can never
        // wait for each other.
        if (producer > id) {
          const reason = "a later job produces it. Hint: update this job with weir repro";
          throw inputError("InvalidArgument", path, reason);
        }
        if (unrun.has(producer) && retry.isLast) {
          throw inputError("VersionConflict", path, "its job keeps being updated");
        }
      }
      if (unrun.size > 0) await Promise.all([...unrun].map((each) => upstream.run(each)));
      else if (absent.length === 0) return files;
      else throw inputError("NotFound", absent[0]!, "no file or directory matches it");
      await retry.pause();
    }
  }

  /** Persists the files that no job produces, so that recovery can read them. */
  async #persist(view: NamespaceView, id: LineageId, files: readonly InputFile[]): Promise<void> {
    const { reader, caller } = view;
    const awaited: InputFile[] = [];
    for (const page of batchesOf(files, inputPageFiles)) {
      await view.rest();
      await view.loadAttributes(page.map(({ inode }) => inode));
      const commands: Command[] = [];
      for (const file of page) {
        const inode = this.#unchanged(file);
        if (!may(reader, caller, inode, permission.read)) {
          throw inputError("PermissionDenied", file.path, `user ${uidOf(caller)!} may not read it`);
        }
        if (inode.lineage?.producer !== undefined || isPersisted(inode)) continue;
        const mayPersist =
          inode.uid === uidOf(caller) || may(reader, caller, inode, permission.write);
        if (mayPersist || inode.writeback.kind === "queued") {
          commands.push({ kind: "persist", inode: inode.id });
          awaited.push(file);
        } else throw inputError("PermissionDenied", file.path, "its owner must persist it first");
      }
      if (commands.length > 0) await this.#propose(id, commands);
    }
    for (const file of awaited) {
      await view.rest();
      const timeout = { mount: this.#unchanged(file).mountId, timeoutMs: persistTimeoutMs };
      await withMountTimeout(this.#options, timeout, undefined, (limit) =>
        this.#untilPersisted(file, limit),
      );
    }
  }

  async #untilPersisted(file: InputFile, limit: AbortSignal): Promise<void> {
    const { reader } = this.#options;
    for (const retry = new Retry(policies.localPoll); ;) {
      const inode = this.#unchanged(file);
      if (isPersisted(inode)) return;
      const error = writebackErrorOf(reader, inode);
      if (error !== undefined || inode.writeback.kind !== "queued" || limit.aborted) {
        const reason = error ?? "its write-back has not finished";
        throw inputError("Unavailable", file.path, `it could not be persisted: ${reason}`);
      }
      await this.#pause(retry);
    }
  }

  #unchanged({ inode, version, path }: InputFile): Inode {
    const file = inodeOf(this.#options.reader, inode);
    if (file?.version === version && !isDeleted(file) && draftOf(file) === undefined) return file;
    throw inputError("VersionConflict", path, "it is being written; retry when it is complete");
  }

  async #record(view: NamespaceView, lineage: LineageId, all: readonly InputFile[]): Promise<void> {
    let manifest: number | undefined;
    for (let from = 0; from === 0 || from < all.length; from += inputPageFiles) {
      await view.rest();
      const files = all.slice(from, from + inputPageFiles);
      const page = { lineage, manifest, files, isLast: from + files.length === all.length };
      manifest = await this.#propose(lineage, [{ kind: "expandInputs", ...page }]);
    }
  }

  /** Proposes commands, waiting while the leader is busy. Returns the last `manifest`. */
  async #propose(lineage: LineageId, commands: readonly Command[]): Promise<number | undefined> {
    const { propose, leaderTerm } = this.#options;
    for (const retry = new Retry(policies.busy); ;) {
      const results = await propose(commands, leaderTerm.signal).catch(undefinedOn("Busy"));
      const result = results?.find(({ ok }) => !ok) ?? results?.at(-1);
      if (result === undefined) await this.#pause(retry);
      else return unwrap(result, `Cannot record the inputs of lineage ${lineage}`).manifest;
    }
  }

  #pause(retry: Retry): Promise<void> {
    const { clock, leaderTerm } = this.#options;
    return sleep(retry.nextPauseMs(), leaderTerm.signal, clock);
  }
}
