/**
 * Gives a job the recorded versions of its inputs. Small ones are copied into its scratch directory. Large
 * ones get empty stand-ins there, on which they are mounted while the program runs.
 */
import { type FileHandle, open, utimes } from "node:fs/promises";
import { dirname, join, relative } from "node:path";
import { bytesText } from "../../lib/bytes-text.ts";
import { WeirError } from "../../lib/errors.ts";
import { compileGlob } from "../../lib/glob.ts";
import type { Logger } from "../../lib/logger.ts";
import { writeAll } from "../../lib/os/file-io.ts";
import { programPathsOf, writtenPathsOf } from "../../lineage/attempt-steps.ts";
import type { JobAttempt, JobFile } from "../../lineage/runner.ts";
import { pathBelow, treeOf } from "../../lineage/sandbox/mount-tree.ts";
import { splitGlob } from "../../rpc/protocol/lineage/inputs.ts";
import type { RunJobTask } from "../../rpc/protocol/tasks.ts";
import { joinPath, latin1Of, textOf } from "../../ufs/paths.ts";
import { largeParts, minMountedBytes, MountedInputs } from "./inputs/input-mounts.ts";
import { type Content, InputReader, type InputSources } from "./inputs/input-reader.ts";
import { type InputNode, InputTree } from "./inputs/input-tree.ts";
import { inLanes } from "./lanes.ts";
import { baseOf, createDirectory } from "./staging-paths.ts";

/**
 * Fixed mtime for all job inputs. Programs such as gzip and tar copy it into their output, which
 * must be reproducible.
 */
export const inputTime = new Date("2000-01-01T00:00:00Z");

export interface Staging extends InputSources {
  /** Throws if this many bytes do not fit. */
  readonly requireSpace: (bytes: number) => Promise<void>;
  /** Why this worker's jobs cannot read their inputs in place, if that is known without trying. */
  readonly mountProblem: string | undefined;
  /** Called if a read through a mount fails, which must end the attempt. */
  readonly onFailure: (error: unknown) => void;
  readonly logger: Logger;
}

/** Host paths in this file are byte strings, because a name need not be valid UTF-8. */
const bytesOf = (path: string) => Buffer.from(path, "latin1");

/**
 * Puts each declared input at its path in `attempt.inputs`. Returns those with their files, and the
 * mounts for the runner to make. `copyable` has the Weir paths, in latin1, of the mounts that
 * `copyInputs` would replace. Even on failure, waits until all writes have stopped.
 */
export async function stageInputs(
  declared: RunJobTask["inputs"],
  attempt: JobAttempt,
  staging: Staging,
): Promise<
  Pick<JobAttempt, "inputs"> & {
    inputMounts: MountedInputs | undefined;
    copyable: string[];
    tree: InputTree;
  }
> {
  const [directory, tree] = [
    treeOf(attempt.root),
    new InputTree(new InputReader(staging, declared)),
  ];
  const inTree = (paths: readonly string[]) =>
    paths.flatMap((path) => pathBelow(directory, path) ?? []).map(latin1Of);
  const roots = inTree(attempt.inputs.map(({ path }) => path));
  const listed = await listInputs(declared, { tree, roots, ...staging });
  const inputs = attempt.inputs.map((location, input) => ({ ...location, ...listed[input] }));

  const { bytes, parts: large } = await largeParts(tree, {
    inputs: new Set(roots),
    written: withAncestors(inTree(writtenPathsOf(attempt))),
    program: withAncestors(inTree(programPathsOf({ ...attempt, inputs }))),
  });
  const parts = large.filter(({ node }) => attempt.job.copyInputs !== true || node.indexed);
  const owner = attempt.user ?? { uid: process.getuid!(), gid: process.getgid!() };
  const mounts = new MountedInputs(tree, parts, { ...staging, directory, owner, time: inputTime });
  const problem =
    parts.length === 0 ? undefined : (staging.mountProblem ?? (await mounts.problem()));
  if (problem !== undefined && bytes >= minMountedBytes) {
    const note = `weir: copying ${bytesText(bytes)} of inputs instead of mounting them: ${problem}\n`;
    attempt.log?.write("stderr", Buffer.from(note));
  }
  const mounted = new Map(problem === undefined ? parts.map((part) => [part.path, part]) : []);
  await staging.requireSpace(mounted.values().reduce((left, part) => left - part.bytes, bytes));

  const top = latin1Of(directory);
  const directories = new Set([top]);
  const copied = new Set<string>();
  /**
   * Creates the files one at a time. Some file systems list a directory in order of creation, and a
   * job's output may depend on that order.
   */
  async function* create(node: InputNode, path: string): AsyncGenerator<() => Promise<void>> {
    const [at, isMounted] = [join(top, path), mounted.has(path)];
    if (node.kind === "file") {
      const file = await open(bytesOf(at), "wx", 0o600);
      copied.add(path);
      yield () => fill(file, isMounted ? [] : tree.readWhole(node), node.mode);
      return;
    }
    await createDirectory(at, directories);
    if (isMounted) return;
    for await (const child of tree.childrenOf(node))
      yield* create(child, joinPath(path, child.name));
  }
  await inLanes(create(tree.root, ""), (write) => write());
  await inLanes(directories.values(), (path) => utimes(bytesOf(path), inputTime, inputTime));
  return {
    inputs: inputs.map(({ files, ...location }, input) => {
      const isCopied = (file: string) => copied.has(joinPath(roots[input]!, file));
      return files === undefined
        ? location
        : { ...location, files: files.filter(isCopied).map(textOf) };
    }),
    tree,
    inputMounts: mounted.size === 0 ? undefined : mounts,
    copyable: [...mounted.values()].flatMap(({ path, node }) => (node.indexed ? [] : `/${path}`)),
  };
}

/**
 * Adds the declared inputs to `tree`, each at its path in `roots`. Returns the files, in latin1, and the
 * matches of each directory or glob.
 */
async function listInputs(
  declared: RunJobTask["inputs"],
  { tree, roots, leader }: Pick<Staging, "leader"> & { tree: InputTree; roots: readonly string[] },
): Promise<Pick<JobFile, "files" | "glob">[]> {
  const files = declared.map((): string[] => []);
  const globs = declared.map(({ kind, path }) =>
    kind === "glob" ? new GlobMatches(path) : undefined,
  );
  for (const [input, { kind, indexed, ...file }] of declared.entries()) {
    const [root, glob] = [roots[input]!, globs[input]];
    if (kind !== undefined) tree.addDirectory(root);
    if (indexed !== undefined) {
      for (const match of await tree.addIndexed(root, indexed, glob?.pattern)) glob!.add(match);
    } else if (kind === undefined) tree.addFile(root, { ...file, page: 0 });
  }
  let isDone = !declared.some(({ kind, indexed }) => kind !== undefined && indexed === undefined);
  for (let page = 1; !isDone; page++) {
    const reply = await leader.inputPage(page);
    isDone = reply.last;
    for (const { input, linkedPath, ...entry } of reply.files) {
      // Resolving against "/" first keeps ".." from escaping the directory.
      const below = join("/", relative(baseOf(declared[input]!), entry.path)).slice(1);
      if (below === "") {
        const reason = "it was recorded as a directory, but is now a file";
        throw new WeirError("JobFailed", `Cannot stage "${textOf(entry.path)}": ${reason}`);
      }
      globs[input]?.add(below);
      const path = joinPath(roots[input]!, below);
      if (linkedPath !== undefined) await tree.addLink(path, linkedPath);
      else if ((entry.layout ?? entry.pinned) === undefined) tree.addDirectory(path);
      else {
        tree.addFile(path, { ...entry, page });
        files[input]!.push(below);
      }
    }
  }
  return declared.map(({ kind }, input) =>
    kind === undefined ? {} : { files: files[input]!, glob: globs[input]?.result() },
  );
}

function withAncestors(paths: readonly string[]): Set<string> {
  const all = new Set<string>();
  for (const path of paths) {
    all.add("");
    for (let at = path; at !== "." && !all.has(at); at = dirname(at)) all.add(at);
  }
  return all;
}

/** Writes an input's content to `file` and closes it. */
export async function fill(
  file: FileHandle,
  content: Content | readonly [],
  mode?: number,
): Promise<void> {
  try {
    let size = 0;
    for await (const chunk of content) {
      await writeAll(file, chunk, size);
      size += chunk.length;
    }
    if (mode !== undefined) await file.chmod(mode);
    await file.utimes(inputTime, inputTime);
  } finally {
    await file.close();
  }
}

/**
 * Reconstructs the paths that a glob matched from the list of selected files. A file is selected if
 * the glob matches the file itself or a directory above it.
 */
class GlobMatches {
  readonly pattern: string;
  readonly #isMatch: (path: string) => boolean;
  readonly #tested = new Set(["."]);
  readonly #matches: string[] = [];

  constructor(glob: string) {
    this.pattern = splitGlob(glob).pattern;
    this.#isMatch = compileGlob(this.pattern, { isOfPaths: true });
  }

  /** Adds the file if it matches, or else its nearest ancestor that does. */
  add(file: string): void {
    for (let path = file; !this.#tested.has(path); path = dirname(path)) {
      this.#tested.add(path);
      if (!this.#isMatch(path)) continue;
      this.#matches.push(path);
      return;
    }
  }

  result(): JobFile["glob"] {
    return { pattern: textOf(this.pattern), matches: this.#matches.sort().map(textOf) };
  }
}
