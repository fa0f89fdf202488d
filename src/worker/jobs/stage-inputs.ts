/** Copies the recorded versions of a job's inputs into its scratch directory. */
import { type FileHandle, open, utimes } from "node:fs/promises";
import { dirname, join, relative } from "node:path";
import pMap from "p-map";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { compileGlob } from "../../lib/glob.ts";
import { writeAll } from "../../lib/os/file-io.ts";
import type { JobFile } from "../../lineage/runner.ts";
import { splitGlob } from "../../rpc/protocol/lineage/inputs.ts";
import type { FileLayout } from "../../rpc/protocol/namespace.ts";
import { latin1Of, textOf } from "../../ufs/paths.ts";
import type { RunJobTask } from "../../rpc/protocol/tasks.ts";
import type { AttemptLeader } from "./attempt-leader.ts";
import { inLanes } from "./lanes.ts";
import { baseOf, createDirectory } from "./staging-paths.ts";
import { type Buckets, readVersion } from "./bucket-versions.ts";
import type { InputLayout } from "../../rpc/protocol/lineage/job-files.ts";
import { indexedFiles, type IndexedSources } from "./indexed-inputs.ts";

/**
 * Fixed mtime for all job inputs. Programs such as gzip and tar copy it into their output, which
 * must be reproducible.
 */
export const inputTime = new Date("2000-01-01T00:00:00Z");

type Content = AsyncIterable<Uint8Array>;

/** Without `content`, it is a directory. */
interface Entry {
  readonly content: Content | undefined;
  readonly mode?: number | undefined;
}

interface Scratch {
  /** Throws if this many bytes do not fit. */
  readonly requireSpace: (bytes: number) => Promise<void>;
}

export interface InputSources {
  readonly readFile: (layout: FileLayout, signal: AbortSignal) => AsyncIterable<Uint8Array>;
  readonly leader: Pick<AttemptLeader, "inputFiles">;
  readonly signal: AbortSignal;
}

/** Host paths in this file are byte strings, because a name need not be valid UTF-8. */
const bytesOf = (path: string) => Buffer.from(path, "latin1");

/**
 * Copies each declared input to its local path in `places`, and returns `places` with the copied
 * files added. Even on failure, waits until all writes have stopped.
 */
export async function stageInputs(
  inputs: RunJobTask["inputs"],
  places: readonly JobFile[],
  sources: InputSources & IndexedSources & Scratch & { readonly mounts: Buckets },
): Promise<JobFile[]> {
  const roots = places.map(({ path }) => latin1Of(path));
  const directories = new Set(roots.filter((_, input) => places[input]!.isDirectory));
  const selected = inputs.map((): string[] => []);
  const globs = inputs.map(({ kind, path }) =>
    kind === "glob" ? new GlobMatches(path) : undefined,
  );

  const indexed = await pMap(
    inputs,
    ({ indexed: input, kind, path }) =>
      input
        ? indexedFiles(input, kind === "glob" ? splitGlob(path).pattern : undefined, sources)
        : [],
    { concurrency: 1 },
  );
  const sized = [...inputs, ...indexed.flat()];
  await sources.requireSpace(sized.reduce((sum, { size = 0 }) => sum + size, 0));

  const contentOf = ({ path, layout, pinned }: Omit<InputLayout, "input">) =>
    pinned ? readVersion(pinned, { ...sources, input: path }) : layout && readAll(layout, sources);

  async function* wanted() {
    for (const [input, declared] of inputs.entries()) {
      const content = contentOf(declared);
      if (content !== undefined) yield { path: roots[input]!, content, mode: declared.mode };
      for (const file of indexed[input]!) {
        if (declared.kind !== undefined) yield* place(input, file.below, file);
        else if (file.content)
          yield { path: roots[input]!, content: file.content, mode: file.mode };
      }
    }
    if (!inputs.some((each) => each.kind !== undefined && each.indexed === undefined)) return;
    for await (const entry of sources.leader.inputFiles()) {
      const { input, path: absolute } = entry;
      const content = contentOf(entry);
      // Resolving against "/" first keeps ".." from escaping the directory.
      const below = join("/", relative(baseOf(inputs[input]!), absolute)).slice(1);
      if (below === "") {
        const reason = "it was recorded as a directory, but is now a file";
        throw new WeirError("JobFailed", `Cannot stage "${textOf(absolute)}": ${reason}`);
      }
      yield* place(input, below, { content, mode: entry.mode });
    }
  }

  /** Adds an entry to a directory or glob input. */
  async function* place(input: number, below: string, { content, mode }: Entry) {
    const path = join(roots[input]!, below);
    globs[input]?.add(below);
    await createDirectory(content === undefined ? path : dirname(path), directories);
    if (content === undefined) return;
    selected[input]!.push(textOf(below));
    yield { path, content, mode };
  }

  await inLanes(created(wanted()), ({ file, content, mode }) => fill(file, content, mode));
  await inLanes(directories.values(), (path) => utimes(bytesOf(path), inputTime, inputTime));
  return places.map((place, input) =>
    place.isDirectory ? { ...place, files: selected[input]!, glob: globs[input]?.result() } : place,
  );
}

/**
 * Creates the files one at a time. Some file systems list a directory in order of creation, and a
 * job's output may depend on that order.
 */
async function* created(wanted: AsyncIterable<Entry & { path: string; content: Content }>) {
  // Inputs that overlap map a file to the same local path.
  const seen = new Set<string>();
  for await (const { path, content, mode = 0o644 } of wanted) {
    if (seen.has(path)) continue;
    seen.add(path);
    // The job's user owns the copy, but may have read the original through its group.
    yield { file: await open(bytesOf(path), "wx", 0o600), content, mode: mode | 0o400 };
  }
}

/** Yields a file's content, once the first chunk is requested. */
export async function* readAll(layout: FileLayout, { readFile, signal }: InputSources): Content {
  signal.throwIfAborted();
  let size = 0;
  try {
    for await (const chunk of readFile(layout, signal)) {
      size += chunk.length;
      yield chunk;
    }
  } catch (error) {
    // A deleted object is no outage. Another attempt needs the leader to sync the file first.
    const { cause } = error as Error;
    throw hasCode(error, "Unavailable") && hasCode(cause, "NotFound") ? cause : error;
  }
  if (size === layout.status.size) return;
  throw new WeirError(
    "Corrupt",
    `Cannot stage inode ${layout.status.inode}: got ${size} bytes, expected ${layout.status.size}`,
  );
}

/** Writes an input's content to `file` and closes it. */
export async function fill(file: FileHandle, content: Content, mode?: number): Promise<void> {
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
  readonly #pattern: string;
  readonly #isMatch: (path: string) => boolean;
  readonly #tested = new Set(["."]);
  readonly #matches: string[] = [];

  constructor(glob: string) {
    this.#pattern = splitGlob(glob).pattern;
    this.#isMatch = compileGlob(this.#pattern, { isOfPaths: true });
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
    return { pattern: textOf(this.#pattern), matches: this.#matches.sort().map(textOf) };
  }
}
