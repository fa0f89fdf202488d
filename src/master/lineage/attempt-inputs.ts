/** Locates the recorded versions of a job's input files for an attempt. */
import { batchesOf } from "../../lib/collections/batches.ts";
import { cachedByWorker } from "../../rpc/protocol/cached-bytes.ts";
import { hasCode, undefinedOn, WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { InputFile } from "../../rpc/protocol/lineage/inputs.ts";
import type { FileLayout } from "../../rpc/protocol/types/layouts.ts";
import type { LineageInput } from "../../rpc/protocol/lineage/jobs.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Inode } from "../state/core/model.ts";
import type { Lineage } from "../state/core/records/lineage.ts";
import { inodeOf, may } from "../state/core/queries.ts";
import { isAsRecorded, lineageOf } from "../state/core/lineage-queries.ts";
import { contentHashOf } from "../state/lineage/input-hashes.ts";
import { attemptInputsOf, boundInputsOf, inputFilesOf } from "../state/lineage/inputs.ts";
import { shownOutputs, shownPath } from "./attempt-verdict.ts";
import type { JobAssignment } from "./job-attempts.ts";
import { extentsPerInput, type RecoverySurvey } from "./recovery/survey.ts";
import type { InputLayout } from "../../rpc/protocol/lineage/job-files.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import { generationWith, hasHiddenRights, seesPrivate } from "../state/core/data-sets.ts";
import { callerOf } from "../state/lineage/input-commands.ts";
import { mayTraverse } from "../state/access/visibility.ts";

export interface AttemptInputsOptions {
  readonly reader: PointReader;
  readonly survey: RecoverySurvey;
  /** Returns the first `max` extents of a file's layout. The worker fetches the rest. */
  layoutOf(inode: InodeId, max: number): Promise<FileLayout>;
}

export type InputSource = Pick<InputLayout, "layout" | "pinned">;

const inputsAtOnce = 250;

export class AttemptInputs {
  readonly #options: AttemptInputsOptions;

  constructor(options: AttemptInputsOptions) {
    this.#options = options;
  }

  /**
   * Locates the recorded content of an input file, or returns undefined if it is unavailable.
   * @throws WeirError `Lost` if another user has replaced the file's content
   */
  async sourceOf(record: Lineage, input: InputFile, max: number): Promise<InputSource | undefined> {
    let replaced: WeirError | undefined;
    // A checkout may be for a user who has lost access since, and only substitutes are checked.
    if (record.history?.isRerun !== true) {
      const layout = await this.#recordedLayoutOf(record, input, max).catch((error: unknown) => {
        if (!hasCode(error, "Lost")) throw error;
        replaced = error;
      });
      if (layout) return { layout };
    }
    const found = await this.#options.survey.substituteOf(record, input);
    if (typeof found === "string") {
      if (replaced !== undefined) throw replaced;
      return undefined;
    }
    if ("pinned" in found) return { layout: undefined, pinned: found.pinned };
    const layout = await this.#options.layoutOf(found.twin.id, max).catch(undefinedOn("NotFound"));
    return layout?.status.version === found.twin.version ? { layout } : undefined;
  }

  async #recordedLayoutOf(record: Lineage, input: InputFile, max: number) {
    const { reader, survey } = this.#options;
    const { inode } = input;
    const former = survey.formerLayoutOf(record, input);
    if (former !== undefined) return former;
    if (inodeOf(reader, inode) === undefined) return undefined;
    const layout = await this.#options.layoutOf(inode, max).catch(undefinedOn("NotFound"));
    if (layout === undefined || (await survey.isMissing(inode, layout))) return undefined;
    requireSameInput(reader, record, input, layout);
    // The file may have changed while its layout was being fetched.
    const file = inodeOf(reader, inode);
    const isCurrent = file?.version === layout.status.version;
    return isCurrent && isAsRecorded(file, input) ? layout : undefined;
  }

  /**
   * Describes the declared inputs for a worker, or returns undefined if a file is unavailable.
   * @throws WeirError `Lost` if the job's owner can no longer read a generation
   */
  async declared(record: Lineage): Promise<JobAssignment["inputs"] | undefined> {
    const { reader } = this.#options;
    const bound = boundInputsOf({ ...record, inputs: attemptInputsOf(reader, record) });
    for (const input of bound) requireGeneration(reader, record, input);
    const max = extentsPerInput(record);
    const inputs = await Promise.all(
      bound.map(async ({ kind, indexed, ...file }, input) => ({
        path: file.path,
        kind,
        indexed,
        mode: file.mode,
        ...(indexed && checkedReaderOf(reader, record, indexed.first)),
        layout: undefined,
        ...((kind ?? indexed) ? undefined : await this.sourceOf(record, { ...file, input }, max)),
      })),
    );
    return inputs.every((each) => each.kind ?? each.indexed ?? each.layout ?? each.pinned)
      ? inputs
      : undefined;
  }

  /**
   * Returns the workers that cache input data, ordered by bytes held, largest first. Returns
   * undefined if any input file is unavailable.
   */
  async holders(record: Lineage): Promise<WorkerId[] | undefined> {
    const held = new Map<WorkerId, number>();
    // Concurrent layouts share their requests to the workers.
    for (const batch of batchesOf([...inputFilesOf(this.#options.reader, record)], inputsAtOnce)) {
      const max = extentsPerInput(record);
      for (const source of await Promise.all(
        batch.map((each) => this.sourceOf(record, each, max)),
      )) {
        if (source === undefined) return undefined;
        for (const [worker, bytes] of source.layout?.segments.flatMap(cachedByWorker) ?? []) {
          held.set(worker, (held.get(worker) ?? 0) + bytes);
        }
      }
    }
    return [...held.keys()].sort((a, b) => held.get(b)! - held.get(a)! || a - b);
  }
}

/** Names the job's owner, if the worker must compare that user with the rights of each file. */
function checkedReaderOf(reader: PointReader, record: Lineage, first: InodeId) {
  const [{ mount }, caller] = [generationWith(reader, first)!, callerOf(reader, record)];
  if (caller === "superuser" || seesPrivate(mount, caller)) return undefined;
  const { uid, gid, groups } = caller;
  return hasHiddenRights(reader, mount) ? { reader: { uid, gid, groups } } : undefined;
}

function requireGeneration(reader: PointReader, record: Lineage, { path, indexed }: LineageInput) {
  if (indexed === undefined) return;
  const [found, caller] = [generationWith(reader, indexed.first), callerOf(reader, record)];
  const root = found && inodeOf(reader, found.mount.root)!;
  const mayRead = (directory: Inode) =>
    caller === "superuser" ||
    (mayTraverse(reader, caller, directory.id) && may(reader, caller, directory, permission.read));
  if (root !== undefined && mayRead(root)) return;
  const reason = root ? "its owner may no longer read" : "an unmount has removed the generation of";
  throw new WeirError(
    "Lost",
    `Cannot rebuild ${shownOutputs(record)}: ${reason} its input ${shownPath(path)}. Hint: to use the present files, run weir repro`,
  );
}

/**
 * Throws if another user has replaced the input since the job was
 * recorded, because the new content could be private or malicious.
 *
 * Computing an input for the first time raises its version by one, so only a larger increase means
 * that it was replaced.
 */
function requireSameInput(
  reader: PointReader,
  record: Lineage,
  { path, version, hash }: InputFile,
  { status }: FileLayout,
): void {
  if (status.version <= version + 1) return;
  const file = inodeOf(reader, status.inode);
  if (hash !== undefined && file?.version === status.version) {
    if (contentHashOf(reader, file) === hash) return;
  }
  const producer = status.lineageId === undefined ? undefined : lineageOf(reader, status.lineageId);
  const { uid, isAdmin } = record.owner;
  if (producer?.owner.isAdmin === isAdmin && (isAdmin || producer.owner.uid === uid)) return;
  throw new WeirError(
    "Lost",
    `Cannot rebuild ${shownOutputs(record)}: its input ${shownPath(path)} was replaced. Hint: to use the new content, repeat weir run or run weir repro`,
  );
}
