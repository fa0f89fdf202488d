/**
 * Tags a run together with its upstream runs. Each of those gets a hold: a tag of the form `TAG/ID`,
 * which keeps it like any tag, and which users can neither choose nor remove by itself.
 *
 * Invariant: holds are added before their tag and removed after it. So a tag protects the upstream
 * runs from the moment it exists, and a repeated call cleans up after an interrupted one.
 */
import { hasCode, undefinedOn, WeirError } from "../../../lib/errors.ts";
import type { LineageId } from "../../../lib/ids.ts";
import { holdOf, type RunInfo, validateTag } from "../../../rpc/protocol/lineage/history.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import type { LineageInfo } from "../../../rpc/protocol/lineage/jobs.ts";
import { fromText } from "../../path-names.ts";
import type { Paths } from "../../paths.ts";
import type { Lineages } from "../lineages.ts";
import { labelOf, type TracedRun } from "./upstream.ts";

interface TagContext {
  readonly paths: Paths;
  readonly lineages: Lineages;
  /** Replaces a job's current version with a copy, whose commit tags the replaced version. */
  tagByCopy(record: LineageInfo, tag: string, signal: AbortSignal | undefined): Promise<unknown>;
}

export interface TagOptions {
  /** Leaves out the upstream runs. */
  readonly only?: boolean | undefined;
  readonly signal?: AbortSignal | undefined;
}

export class Tags {
  readonly #context: TagContext;

  constructor(context: TagContext) {
    this.#context = context;
  }

  /**
   * Returns the version with a tag, and those that are held for it.
   * @param of A version whose owner has the tag. Default: the caller has it.
   */
  find(tag: string, of?: LineageId) {
    return this.#context.paths.read(masterApi.findRunTag, { tag, of });
  }

  /** Tags a run. Returns the upstream runs that are kept with it. */
  async add(run: TracedRun, tag: string, { only, signal }: TagOptions): Promise<RunInfo[]> {
    const operation = `Cannot tag run ${run.id}`;
    const invalid = validateTag(tag);
    if (invalid !== undefined) throw new WeirError("InvalidArgument", `${operation}: ${invalid}`);
    const before = await this.find(tag, run.id);
    if (before.lineage !== undefined && !run.versions.some(({ id }) => id === before.lineage)) {
      const reason = `run ${before.lineage} is already tagged "${tag}"`;
      throw new WeirError("AlreadyExists", `${operation}: ${reason}`);
    }
    const checkoutHint = `. Hint: restore it first, with weir lineage checkout ${run.id}`;
    const upstream = only === true ? [] : [...run.ancestors];
    const own =
      before.lineage ?? (await this.#versionToKeep(candidatesOf(run), operation, checkoutHint));
    const held: LineageId[] = [];
    for (const each of upstream) {
      const refusal = `${operation} with its upstream run ${each.id} of "${fromText(labelOf(each))}"`;
      const hint = `${checkoutHint}, or tag it alone with --only`;
      // A hold may go to another run with the same outputs, but a tag names this very run.
      const ids = [
        ...candidatesOf(each),
        ...(each.wholeTwin === undefined ? [] : [each.wholeTwin]),
      ];
      held.push(await this.#versionToKeep(ids, refusal, hint));
    }
    const isNew = (id: LineageId) => !before.held.includes(id);
    try {
      for (const id of held) await this.#keep(id, holdOf(tag, id), signal);
      // An interrupted call may have held other runs under this name.
      const leftovers = before.held.filter((id) => !held.includes(id));
      if (before.lineage === undefined) await this.#release(tag, leftovers);
      await this.#keep(own, tag, signal);
    } catch (error) {
      if (hasCode(error, "Cancelled", "DeadlineExceeded", "Unavailable")) throw error;
      // A concurrent call that has succeeded may rely on the holds.
      const { lineage } = await this.find(tag, run.id);
      if (lineage === undefined) await this.#release(tag, held.filter(isNew));
      throw error;
    }
    return upstream;
  }

  /** Removes a tag and its holds. Returns the versions that had them, the tagged one first. */
  async remove(tag: string, run: RunInfo | undefined): Promise<LineageId[]> {
    const { lineage, held } = await this.find(tag, run?.id);
    const isOther =
      lineage !== undefined && run?.versions.some(({ id }) => id === lineage) === false;
    if (isOther || (lineage === undefined && held.length === 0)) {
      const reason = run === undefined ? "no run has it" : `run ${run.id} does not have it`;
      throw new WeirError("NotFound", `Cannot delete the tag "${tag}": ${reason}`);
    }
    if (lineage !== undefined) await this.#untag(lineage, tag);
    await this.#release(tag, held);
    return lineage === undefined ? [...held] : [lineage, ...held];
  }

  /** Returns the first of these versions whose outputs can be kept, and fails if there is none. */
  async #versionToKeep(ids: LineageId[], operation: string, hint: string): Promise<LineageId> {
    let refusal: WeirError | undefined;
    for (const id of ids) {
      const { obstacle } = await this.#inspect(id);
      const { replacedBy, isSuperseded } = await this.#context.lineages.get(id);
      const pending = replacedBy && !isSuperseded && (await this.#context.lineages.get(replacedBy));
      if (obstacle !== undefined) {
        refusal ??= new WeirError("NotFound", `${operation}: ${obstacle}${hint}`);
      } else if (pending && pending.history?.tagsReplaced === undefined) {
        const reason = `the job has a pending update; let it finish, or withdraw it with weir lineage rm ${pending.id}`;
        refusal ??= new WeirError("NotEmpty", `${operation}: ${reason}`);
      } else return id;
    }
    throw refusal!;
  }

  #inspect(lineage: LineageId) {
    return this.#context.paths.read(masterApi.inspectRun, { lineage });
  }

  /** Tags one version, once its outputs are in the UFS. */
  async #keep(id: LineageId, tag: string, signal: AbortSignal | undefined): Promise<void> {
    const { paths, lineages } = this.#context;
    const operation = `Cannot tag run ${id}`;
    for (;;) {
      const { obstacle, unpersisted } = await this.#inspect(id);
      if (obstacle !== undefined) throw new WeirError("NotFound", `${operation}: ${obstacle}`);
      if (unpersisted.length === 0) break;
      await lineages.persistFiles(unpersisted, signal);
    }
    const record = await lineages.get(id);
    if (record.isSuperseded === true) {
      await paths.execute({ kind: "tagRun", lineage: id, tag, isRemoved: false }, operation);
    } else await this.#context.tagByCopy(record, tag, signal);
    // An entry of a directory could be removed until the moment at which the directory was kept.
    const { obstacle } = await this.#inspect(id);
    if (obstacle === undefined) return;
    await this.#untag(id, tag);
    throw new WeirError("NotFound", `${operation}: ${obstacle}`);
  }

  async #release(tag: string, held: readonly LineageId[]): Promise<void> {
    for (const id of held) await this.#untag(id, holdOf(tag, id)).catch(undefinedOn("NotFound"));
  }

  #untag(lineage: LineageId, tag: string) {
    const command = { kind: "tagRun", lineage, tag, isRemoved: true } as const;
    return this.#context.paths.execute(command, `Cannot untag run ${lineage}`);
  }
}

/** Orders a run's versions: tagged ones, then kept ones, because the current one must be copied. */
function candidatesOf({ versions }: RunInfo): LineageId[] {
  const rank = ({ tags, outputs }: RunInfo["versions"][number]) =>
    tags.length > 0 ? 0 : ["kept", "current", "partial", "gone"].indexOf(outputs) + 1;
  return versions.toSorted((a, b) => rank(a) - rank(b)).map(({ id }) => id);
}
