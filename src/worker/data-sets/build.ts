/**
 * The tasks of a data set's build. One either sorts a piece of the data set's source into runs, or makes a
 * part of the index from the start of a key range, and divides the rest of that range.
 *
 * Invariant: a directory's row is in the range that contains its key. The bounds of a range are real
 * keys, so a range that starts within a directory follows one that has seen that directory.
 */
import { randomUUID } from "node:crypto";
import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { isDamage, type ReadPart } from "../../data-sets/index-reader.ts";
import type { IndexedObject } from "../../data-sets/page.ts";
import { PartWriter, verifyPart } from "../../data-sets/part.ts";
import { writtenModulus } from "../../data-sets/totals.ts";
import { storesRights } from "../../lib/default-rights.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { rootMountId } from "../../lib/ids.ts";
import { unpinFingerprint } from "../../lib/pinned-fingerprints.ts";
import { indexPath, temporaryPrefix } from "../../lib/reserved-names.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { IndexPart, IndexWork } from "../../rpc/protocol/data-sets.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import { digestOf } from "../../security/block-tokens.ts";
import { blockFileOfObject, objectId, sealedPartId } from "../../security/object-ids.ts";
import { rowKeyOf, rowProof, sealRow } from "../../security/sealed-rows.ts";
import type { UnderFileSystem } from "../../ufs/types.ts";
import type { UfsMounts } from "../mounts/ufs-mounts.ts";
import { readCommit } from "./commits.ts";
import { bucketKeys, type Key, type KeySource, walkedKeys, withoutHidden } from "./keys.ts";
import { withMarks } from "./marked-keys.ts";
import { listedKeys, mergedKeys } from "./runs.ts";
import { readList, readManifest, readReport, type SourceRow } from "./source-files.ts";

type BuildTask = Extract<Task, { kind: "buildIndex" }>;
type Mounts = Pick<UfsMounts, "get" | "use" | "useOnce" | "hiddenKey">;
type Range = Extract<IndexWork, { kind: "range" }>;

/** A run is sorted in memory, at about 200 bytes for each row. */
const runsPerPart = 2;
/** The rows of a run are never read as objects. */
const noId = "0".repeat(22);

export async function buildIndex(
  task: BuildTask,
  mounts: Mounts,
  signal: AbortSignal,
): Promise<TaskResult> {
  const { work, mount, source, taskId } = task;
  const output = new Output(task, await mounts.hiddenKey(), await mounts.get(rootMountId), signal);
  let rest: IndexWork[] = [];
  let commit: string | undefined;
  if (work.kind === "range")
    rest = await indexRange(task, work, keysOf(task, mounts, output), output);
  else {
    const maxRows = runsPerPart * task.maxRows;
    const rows: SourceRow[] = [];
    const add = async (more: readonly SourceRow[]) => {
      if (rows.length >= maxRows) await output.storeRun(rows.splice(0));
      for (const row of more) rows.push(row);
    };
    const context = { mount, mounts, add, maxRows, signal };
    if (work.kind === "report") output.skipped += await readReport(work, context);
    else if (work.kind === "commit") {
      const listed = await readCommit(work, mounts.use(mount), context);
      ({ commit, rest } = listed);
      output.skipped += listed.skipped;
    } else if (work.kind === "list") rest = await readList(source!.uri, work, context);
    else rest = await readManifest(source!.uri, context);
    await output.storeRun(rows);
  }
  const { parts, skipped, hasPrivate } = output;
  return { kind: "indexed", taskId, parts, rest, skipped, hasPrivate, commit };
}

function keysOf(task: BuildTask, mounts: Mounts, { read, signal }: Output): KeySource {
  const { mount, source, runs, omitsPrivate, untilMs } = task;
  const { listsFromName: canSeek, hasCommits } = capabilitiesOf(mount);
  if (hasCommits) return withoutHidden(mergedKeys(runs, read));
  const hasModes = (mount.layers ?? [mount]).some(({ uri }) =>
    ["worker", "mountUser"].includes(capabilitiesOf({ uri }).ownership),
  );
  const hasMarkers = task.readsMarks === true && storesRights(mount);
  const listing = { ufs: mounts.use(mount), hasModes, hasMarkers, omitsPrivate, untilMs, signal };
  if (source === undefined && !canSeek) return walkedKeys(listing);
  const named = source && mergedKeys(runs, read);
  const keys = withoutHidden(
    source?.kind === "list"
      ? listedKeys(named!, listing, { uri: source.uri, canSeek })
      : (named ?? bucketKeys(listing)),
  );
  return canSeek && task.readsMarks ? withMarks(keys, listing, source?.kind ?? "listing") : keys;
}

/** Returns what is left of the range. */
async function indexRange(task: BuildTask, range: Range, source: KeySource, output: Output) {
  let { after, upTo } = range;
  let rest: Range[] = [];
  let isDone = true;
  output.lastKey = after;
  for await (const { keys, more } of source.pagesAfter(after)) {
    const isBeyond = upTo !== undefined && keys.at(-1)!.key >= upTo;
    if (task.splits && more && !isBeyond && after === range.after) {
      const bounds = await source.splitPoints(keys, upTo);
      rest = bounds.map((bound, i) => ({
        kind: "range",
        after: bound,
        upTo: bounds[i + 1] ?? upTo,
      }));
      upTo = bounds[0] ?? upTo;
    }
    for (const key of keys) if (upTo === undefined || key.key <= upTo) output.add(key);
    after = keys.at(-1)!.key;
    if (isBeyond) break;
    isDone = output.writer.rowCount < task.maxRows;
    if (!isDone) break;
  }
  // The bound may have been deleted since it was listed. The next range relies on its directories.
  if (isDone && upTo !== undefined)
    output.addDirectories((await source.shownOf?.(upTo)) ?? upTo, 0);
  if (!isDone) rest.unshift({ kind: "range", after, upTo });
  await output.store(output.writer);
  return rest;
}

/** The rows and parts that one task makes. */
class Output {
  readonly writer = new PartWriter();
  readonly parts: IndexPart[] = [];
  readonly signal: AbortSignal;
  skipped = 0;
  hasPrivate = false;
  lastKey = "";
  #writtenSum = 0;
  readonly #task: BuildTask;
  readonly #secret: string;
  /** Undefined unless the fingerprints are sealed. */
  readonly #rowKey: string | undefined;
  readonly #hasCommits: boolean;
  readonly #root: UnderFileSystem;

  constructor(task: BuildTask, secret: string, root: UnderFileSystem, signal: AbortSignal) {
    this.#task = task;
    this.#secret = secret;
    // Options and layers can change, so that any bucket or union may come to store rights.
    const { mount, readsMarks } = task;
    const { ownership, hasCommits } = capabilitiesOf(mount);
    const mayHide = mount.layers !== undefined || ownership === "metadata";
    // An id does not cover the commit, so only the proof in a sealed row keeps a client from changing that.
    const isSealed = hasCommits || (mayHide && readsMarks === true);
    this.#rowKey = isSealed ? rowKeyOf(secret, mount.id) : undefined;
    this.#hasCommits = hasCommits;
    this.#root = root;
    this.signal = signal;
  }

  readonly read: ReadPart = ({ path, fingerprint }, offset, length) =>
    buffer(
      this.#root.read(path, { offset, length, fingerprint, buffered: true, signal: this.signal }),
    );

  add(listed: Key): void {
    const { key, shown, isPrivate } = listed;
    const mtimeSec = Math.max(0, listed.mtimeSec);
    this.addDirectories(shown, mtimeSec);
    // Weir's own files are nobody's data.
    if (shown !== key) this.skipped += key.includes(temporaryPrefix) ? 0 : 1;
    else this.hasPrivate ||= isPrivate === true;
    if (shown !== key || key <= this.lastKey) return;
    this.writer.add({ key, mtimeSec, object: this.#objectOf(listed) });
    this.lastKey = key;
    this.#writtenSum = (this.#writtenSum + mtimeSec) % writtenModulus;
  }

  /** Adds the missing rows of the directories on the way to `key`. */
  addDirectories(key: string, mtimeSec: number): void {
    for (let end = key.indexOf("/"); end >= 0; end = key.indexOf("/", end + 1)) {
      const directory = key.slice(0, end + 1);
      if (directory <= this.lastKey) continue;
      this.writer.add({ key: directory, mtimeSec, object: undefined });
      this.lastKey = directory;
    }
  }

  /** Sorts and stores rows of the source. Of those with the same key, it keeps the first. */
  storeRun(rows: SourceRow[]): Promise<void> {
    const writer = new PartWriter();
    rows.sort((a, b) => (a.key < b.key ? -1 : a.key > b.key ? 1 : 0));
    for (const [i, { key, size, fingerprint, mtimeSec }] of rows.entries()) {
      const object = key.endsWith("/")
        ? undefined
        : ({ size, fingerprint, kind: "file", id: noId } as const);
      if (key !== rows[i - 1]?.key) writer.add({ key, mtimeSec: Math.max(0, mtimeSec), object });
    }
    return this.store(writer);
  }

  /** Uploads a part, unless it has no rows. */
  async store(writer: PartWriter): Promise<void> {
    if (writer.rowCount === 0) return;
    const { content, span } = writer.finish();
    const path = indexPath(this.#task.mount.id, randomUUID(), this.#task.owner);
    const options = { size: span.size, attributes: { mode: 0o600 }, signal: this.signal };
    const fingerprint = await this.#root
      .write(path, Readable.from([content]), options)
      .catch((cause: unknown) => {
        // The leader would take this for a missing source, and end the build. But the write has only
        // stalled until a sweep took its temporary file, or somebody has aborted its upload.
        if (!hasCode(cause, "NotFound")) throw cause;
        throw new WeirError("Unavailable", cause.message, { cause });
      });
    const idOf = this.#rowKey === undefined ? objectId : sealedPartId;
    const ufs = digestOf(rootMountId, path, fingerprint);
    const id = idOf(this.#secret, this.#task.mount.id, span.size, ufs);
    const writtenSum = storesRights(this.#task.mount) ? this.#writtenSum : 0;
    const marks = this.#task.readsMarks === true && { writtenSum };
    this.parts.push({ ...span, path, fingerprint, id, ...marks });
  }

  #objectOf({ key, size, fingerprint, kind = "file" }: Key): IndexedObject {
    const dataSet = this.#task.mount.id;
    const version = this.#hasCommits ? unpinFingerprint(fingerprint).fingerprint : fingerprint;
    const id = objectId(this.#secret, dataSet, size, digestOf(dataSet, key, version));
    if (this.#rowKey === undefined || kind === "symlink") return { size, fingerprint, kind, id };
    const blockFile = blockFileOfObject(id, dataSet);
    const prove = (sealed: string) =>
      rowProof(this.#secret, dataSet, { ...blockFile, size, ufs: digestOf(dataSet, key, sealed) });
    const sealed = sealRow(this.#rowKey, { blockFile, fingerprint }, prove);
    return { size, fingerprint: sealed, kind, id };
  }
}

export async function checkPart(
  { taskId, part }: Extract<Task, { kind: "checkPart" }>,
  mounts: Pick<UfsMounts, "get">,
  signal: AbortSignal,
): Promise<TaskResult> {
  const root = await mounts.get(rootMountId);
  const { path, fingerprint, size: length } = part;
  try {
    verifyPart(
      await buffer(root.read(path, { offset: 0, length, fingerprint, signal })),
      part.footerOffset,
    );
    return { kind: "partChecked", taskId, damage: undefined };
  } catch (error) {
    if (!isDamage(error)) throw error;
    return { kind: "partChecked", taskId, damage: (error as Error).message };
  }
}
