/**
 * Chooses the inputs that a job reads in place, and mounts them at their paths while its program runs.
 * Symbolic links to one mount would be simpler, but tar, cp and find would treat them differently from
 * the copies that the same job gets on another worker.
 *
 * An ordinary mount would need credentials, and would show other files and later versions.
 *
 * Invariant: after a failed read the attempt fails, even if its program ignores the error.
 */
import { mkdir, rmdir } from "node:fs/promises";
import { join } from "node:path";
import {
  mountReadOnly,
  type ReadOnlyOptions,
  type ReadOnlyTree,
  unmountReadOnlyBelow,
} from "../../../fuse/kernel/read-only.ts";
import { toWeirError } from "../../../lib/errors.ts";
import { quoted } from "../../../lib/truncate-text.ts";
import { WaitedTime } from "../../../lib/waited-time.ts";
import { hasExited } from "../../../lineage/job-process.ts";
import type { InputMounts, OutputSink } from "../../../lineage/runner.ts";
import { joinPath, textOf, validTextOf } from "../../../ufs/paths.ts";
import type { InputNode, InputTree } from "./input-tree.ts";

/** A smaller input is copied in about the time that a mount takes, and its copy is faster to read. */
export const minMountedBytes = 32 * 2 ** 20;
/** Each mount takes a process to make, a descriptor and a buffer. */
const maxMounts = 128;
/** A directory with more large entries than this is mounted as a whole. */
const maxMountsInDirectory = 16;

/** A file or directory of the tree. Paths are relative to its root, in latin1. */
export interface Part {
  readonly path: string;
  readonly node: InputNode;
  readonly bytes: number;
}

export interface PartsOptions {
  /** The declared inputs. A directory above them stays writable. */
  readonly inputs: ReadonlySet<string>;
  /** Paths at which the job or the worker writes, with their ancestors. A data set has none. */
  readonly written: ReadonlySet<string>;
  /** The job's program, with its ancestors. The worker examines it, so it must be a copy. */
  readonly program: ReadonlySet<string>;
}

/** Returns the bytes of all inputs, and the parts that are worth a mount, the largest first. */
export async function largeParts(
  tree: InputTree,
  options: PartsOptions,
): Promise<{ bytes: number; parts: Part[] }> {
  let found = await partsOf(tree, options, maxMountsInDirectory);
  if (found.parts.length > maxMounts) found = await partsOf(tree, options, 0);
  return { ...found, parts: found.parts.sort((a, b) => b.bytes - a.bytes).slice(0, maxMounts) };
}

/**
 * A directory stays writable if it has at most `maxInside` parts and little else, because programs put
 * indexes, locks and journals beside the files that they read.
 */
async function partsOf(
  tree: InputTree,
  { inputs, written, program }: PartsOptions,
  maxInside: number,
): Promise<{ bytes: number; parts: Part[] }> {
  const parts: Part[] = [];
  /** `isWhole` tells whether all of the node can be mounted. */
  const visit = async (node: InputNode, path: string, isInInput: boolean) => {
    const { indexed, content } = node;
    const [isInput, before] = [isInInput || inputs.has(path), parts.length];
    // An old version is verified by its hash, which only a whole read can do.
    const isVersion = content !== undefined && "pinned" in content && content.pinned !== undefined;
    let isWhole = !isVersion && !program.has(path) && (indexed !== undefined || !written.has(path));
    let bytes = node.size;
    if (indexed !== undefined && isWhole) bytes = await tree.bytesBelow(indexed);
    else if (node.kind === "directory") {
      for await (const child of tree.childrenOf(node)) {
        const below = await visit(child, joinPath(path, child.name), isInput);
        bytes += below.bytes;
        isWhole &&= below.isWhole;
      }
    }
    const inside = parts.slice(before);
    const copiedBytes = inside.reduce((left, part) => left - part.bytes, bytes);
    const isLarge =
      indexed !== undefined || copiedBytes >= minMountedBytes || inside.length > maxInside;
    if (isInput && isWhole && isLarge && validTextOf(path) !== undefined)
      parts.splice(before, Infinity, { path, node, bytes });
    return { bytes, isWhole };
  };
  const { bytes } = await visit(tree.root, "", false);
  return { bytes, parts };
}

/**
 * Tells a failed job which of its inputs were mounted. The kernel refuses a change to them without
 * asking the worker, so it is unknown whether the job tried one. Programs rarely say more than the errno.
 */
export function noteReadOnly(
  [first, ...others]: readonly string[],
  exitCode: number,
  log: OutputSink | undefined,
): void {
  if (first === undefined || !hasExited(exitCode)) return;
  const which = others.length === 0 ? "was" : `and ${others.length} more were`;
  const note = `weir: the large input ${quoted(first)} ${which} mounted read-only. If the job has to change, move or remove it, use --copy-inputs\n`;
  log?.write("stderr", Buffer.from(note));
}

export interface MountsOptions extends Pick<ReadOnlyOptions, "owner" | "time" | "logger"> {
  /** The host directory that stands for the tree's root. */
  readonly directory: string;
  /** Called with the error of each failed read. */
  readonly onFailure: (error: unknown) => void;
}

export class MountedInputs implements InputMounts {
  /** The time in which calls on the mounts have waited. */
  readonly waited = new WaitedTime();
  readonly #tree: ReadOnlyTree;
  readonly #parts: readonly Part[];
  readonly #options: MountsOptions;
  readonly #stops: (() => void)[] = [];
  #isAttached = false;

  constructor(tree: InputTree, parts: readonly Part[], options: MountsOptions) {
    const report = (error: unknown) => {
      // The kernel may have read ahead for a program that has ended.
      if (this.#isAttached) options.onFailure(error);
      throw error;
    };
    const serve = <T>(call: () => Promise<T>) => this.waited.measure(call).catch(report);
    this.#tree = {
      status: (id) => serve(() => tree.status(id)),
      lookUp: (...call) => serve(() => tree.lookUp(...call)),
      list: (...call) => serve(() => tree.list(...call)),
      read: (...call) => serve(() => tree.read(...call)),
    };
    this.#parts = parts;
    this.#options = options;
  }

  /** Tries a mount, and returns the reason if it fails. */
  async problem(): Promise<string | undefined> {
    const mountPoint = join(this.#options.directory, ".weir-trial");
    await mkdir(mountPoint);
    try {
      await this.#mount({ ...this.#parts[0]!.node, kind: "directory" }, mountPoint);
      return undefined;
    } catch (error) {
      return toWeirError(error, "Cannot mount").message;
    } finally {
      await this.detach();
      await rmdir(mountPoint);
    }
  }

  async attach(): Promise<void> {
    this.#isAttached = true;
    for (const { path, node } of this.#parts)
      await this.#mount(node, join(this.#options.directory, textOf(path)));
  }

  async #mount(root: InputNode, mountPoint: string): Promise<void> {
    this.#stops.push(await mountReadOnly(this.#tree, { ...this.#options, root, mountPoint }));
  }

  async detach(): Promise<void> {
    this.#isAttached = false;
    try {
      await unmountReadOnlyBelow(this.#options.directory);
    } finally {
      for (const stop of this.#stops.splice(0)) stop();
    }
  }
}
