/**
 * Decides where a symbolic link among a job's outputs may lead: to its declared inputs and outputs.
 *
 * The job's files are in one tree under their Weir paths, so a relative link between them means the
 * same in Weir. No link is followed on the host. Paths here are byte strings.
 */
import { lstat, readlink, realpath, unlink } from "node:fs/promises";
import { basename, dirname, join, relative } from "node:path";
import { createFor } from "../../lineage/attempt-steps.ts";
import type { JobAttempt } from "../../lineage/runner.ts";
import { pathBelow, treeOf } from "../../lineage/sandbox/mount-tree.ts";
import { linkedPathOf } from "../../rpc/protocol/lineage/job-outputs.ts";
import { openAnchor } from "../../ufs/local/anchor.ts";
import { latin1Of, textOf } from "../../ufs/paths.ts";
import type { InputNode, InputTree } from "./inputs/input-tree.ts";
import { unusableOutput } from "./output-files.ts";
import { fill, inputTime } from "./stage-inputs.ts";

type Attempt = Pick<JobAttempt, "job" | "root" | "user" | "inputs" | "outputs">;

export class OutputLinks {
  readonly #attempt: Attempt;
  readonly #inputs: InputTree;
  readonly #tree: string;
  /** Weir paths. A glob counts with its matches. */
  #declared: Record<"inputs" | "outputs", ReadonlySet<string>> | undefined;
  #realTree: Promise<string> | undefined;

  constructor(attempt: Attempt, inputs: InputTree) {
    this.#attempt = attempt;
    this.#inputs = inputs;
    this.#tree = latin1Of(treeOf(attempt.root));
  }

  /**
   * Returns the relative target to publish for the link at the host path `at`, or undefined if it
   * leads to nothing that the job has declared.
   * @throws WeirError `JobFailed` if the job has changed its copy of that input
   */
  readonly targetOf = async (at: string, link: string): Promise<string | undefined> => {
    const { path, target, linked } = await this.#resolve(at, link);
    if (linked === undefined) return undefined;
    const isDeclared = this.#isIn("outputs", linked) || (await this.#inputAt(linked, path));
    return isDeclared ? target : undefined;
  };

  /**
   * Replaces each file output that is a link to an input file by a copy of that input, because such an
   * output is a regular file in Weir. Call it while only the worker can change the outputs' parents.
   * @throws WeirError as `targetOf` and `requireSpace`, or if the input cannot be read
   */
  async copyLinkedFiles(requireSpace: (bytes: number) => Promise<void>): Promise<void> {
    for (const { path: at, isDirectory } of this.#attempt.outputs) {
      const link = isDirectory ? undefined : await readlink(at, "latin1").catch(() => undefined);
      if (link === undefined) continue;
      const { path, linked } = await this.#resolve(latin1Of(at), link);
      const input = linked === undefined ? undefined : await this.#inputAt(linked, path);
      if (input?.kind !== "file") continue;
      await requireSpace(input.size);
      await unlink(at);
      await fill(
        await createFor(this.#attempt.user, at),
        this.#inputs.readWhole(input),
        input.mode,
      );
    }
  }

  /** Returns the Weir paths of a link and of its target. The tree's own path is only temporary. */
  async #resolve(at: string, link: string) {
    const path = at.slice(this.#tree.length);
    const point = this.#attempt.job.mount?.point;
    const below = [this.#tree, await this.#real(), ...(point ? [latin1Of(point)] : [])]
      .map((top) => (link.startsWith("/") ? pathBelow(top, link) : undefined))
      .find((each) => each !== undefined);
    const target = below === undefined ? link : relative(dirname(path), `/${below}`) || ".";
    return { path, target, linked: linkedPathOf(path, target) };
  }

  #real(): Promise<string> {
    return (this.#realTree ??= realpath(this.#attempt.root, "latin1").then(treeOf));
  }

  #isIn(side: "inputs" | "outputs", path: string): boolean {
    const pathsOf = (locations: Attempt["inputs"]) =>
      new Set(
        locations.flatMap(({ path: base, glob }) =>
          (glob?.matches ?? [""]).map((match) =>
            join("/", latin1Of(join(base, match)).slice(this.#tree.length)),
          ),
        ),
      );
    const { inputs, outputs } = this.#attempt;
    this.#declared ??= { inputs: pathsOf(inputs), outputs: pathsOf(outputs) };
    return this.#declared[side].has(path) || (path !== "/" && this.#isIn(side, dirname(path)));
  }

  /** A file that the job has made beside its inputs is not one of them: Weir does not have it. */
  async #inputAt(path: string, link: string): Promise<InputNode | undefined> {
    const input = this.#isIn("inputs", path) ? await this.#inputs.find(path) : undefined;
    if (input?.kind !== "file" || !(await this.#isChanged(path))) return input;
    const reason = `it is a symbolic link to the input "${textOf(path)}", of which the job has changed only its own copy; move or copy that file instead`;
    throw unusableOutput(textOf(link), reason);
  }

  /** A file below a mounted input has no copy, and cannot have changed. */
  async #isChanged(path: string): Promise<boolean> {
    const opening = openAnchor(await this.#real(), dirname(path).slice(1), "Cannot open");
    const anchor = await opening.catch(() => undefined);
    const stat = anchor && (await lstat(anchor.child(basename(path))).catch(() => undefined));
    await anchor?.close();
    return stat !== undefined && stat.mtimeMs !== inputTime.getTime();
  }
}
