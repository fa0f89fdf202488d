/**
 * Lists the files that a job's directory and glob inputs select now.
 *
 * Invariants
 * 1. Symbolic links are followed with the caller's permissions. An unreadable directory is an
 *    error, because a job that silently skipped it would compute a wrong result.
 * 2. Outputs of the job and of its downstream jobs are skipped, so that a job may write into the
 *    directory that it reads.
 * 3. If a directory is replaced while it is being listed, the partial listing is never returned.
 */
import { posix } from "node:path";
import { type ErrorCode, WeirError } from "../../../lib/errors.ts";
import { compileGlob, compileGlobAbove } from "../../../lib/glob.ts";
import type { InodeId, LineageId } from "../../../lib/ids.ts";
import { quoted } from "../../../lib/truncate-text.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import { maxJobPathBytes } from "../../../rpc/protocol/lineage/job-validation.ts";
import { type InputFile, maxInputFiles, splitGlob } from "../../../rpc/protocol/lineage/inputs.ts";
import type { LineageInput } from "../../../rpc/protocol/lineage/jobs.ts";
import { uidOf } from "../../../rpc/protocol/namespace.ts";
import { namePages } from "../../reads/listings.ts";
import { inodeKey } from "../../state/core/keys.ts";
import type { Inode } from "../../state/core/model.ts";
import type { Lineage } from "../../state/core/records/lineage.ts";
import {
  type Found,
  inodeOf,
  isDataSetRoot,
  isReachable,
  may,
  pathOf,
} from "../../state/core/queries.ts";
import { isUncomputed, lineageOf } from "../../state/core/lineage-queries.ts";
import { producersOf } from "../../state/lineage/inputs.ts";
import { DataSetLinks } from "./data-set-links.ts";
import type { NamespaceView } from "./namespace-view.ts";

const pageLimit = 500;
/** Maximum number of directory entries examined for one job, whether they match or not. */
const maxEntries = 10 * maxInputFiles;
const maxManifestBytes = 32 * 2 ** 20;
const maxListings = 5;

export interface InputListing {
  /** Regular files, empty subdirectories, and links into data sets. */
  readonly files: InputFile[];
  /** The jobs that produce the inputs, each with one of its outputs. */
  readonly producers: Map<LineageId, Pick<InputFile, "input" | "path">>;
  /** The producers that have not run. Their outputs are missing from `files`. */
  readonly unrun: Set<LineageId>;
  /** The declared directories that do not exist, and the globs that match nothing. */
  readonly absent: string[];
}

interface Selection {
  readonly input: number;
  readonly matches: (path: string) => boolean;
  readonly mayMatchBelow: (path: string) => boolean;
}

/**
 * Lists a job's directory and glob inputs in name order.
 * @throws WeirError `PermissionDenied`, `TooLarge`, `NameTooLong`, `Busy` or the UFS's error
 */
export async function listInputs(
  view: NamespaceView,
  id: LineageId,
  record: Lineage,
): Promise<InputListing> {
  for (let listings = 0; listings < maxListings; listings++) {
    const walk = new InputWalk(view, record.origin ?? id, new DataSetLinks(view, record.inputs));
    for (const [index, input] of record.inputs.entries()) {
      if (input.kind !== undefined && input.indexed === undefined) await walk.add(index, input);
    }
    if (await walk.isIntact()) return walk.listing;
  }
  const reason = "its input directories keep being replaced; retry later";
  throw new WeirError("Busy", `Cannot list the inputs of lineage ${id}: ${reason}`);
}

export function inputError(code: ErrorCode, path: string, reason: string): WeirError {
  return new WeirError(code, `Cannot use the input ${quoted(path)}: ${reason}`);
}

function inDataSet(path: string): WeirError {
  return inputError(
    "InvalidArgument",
    path,
    "it is in a data set; declare it as an input of its own",
  );
}

class InputWalk {
  readonly listing: InputListing = {
    files: [],
    producers: new Map(),
    unrun: new Set(),
    absent: [],
  };
  readonly #view: NamespaceView;
  readonly #links: DataSetLinks;
  /** The first version of the job. */
  readonly #origin: LineageId;
  readonly #downstream = new Map<LineageId, boolean>();
  readonly #visited = new Set<InodeId>();
  /** The directories being listed. A symbolic link to one of them would loop. */
  readonly #open = new Set<InodeId>();
  #entries = 0;
  #bytes = 0;

  constructor(view: NamespaceView, origin: LineageId, links: DataSetLinks) {
    this.#links = links;
    this.#view = view;
    this.#origin = origin;
  }

  async add(input: number, { kind, path }: LineageInput): Promise<void> {
    const { files, absent } = this.listing;
    const { base, pattern } = kind === "glob" ? splitGlob(path) : { base: path, pattern: "**" };
    const prefix = posix.join(base, "/");
    const [matches, above] = [compileGlob(pattern, { isOfPaths: true }), compileGlobAbove(pattern)];
    const depth = pattern.includes("**") ? Infinity : (prefix + pattern).split("/").length;
    const selection: Selection = {
      input,
      matches: (each) => matches(each.slice(prefix.length)),
      mayMatchBelow: (each) => each.split("/").length < depth && above(each.slice(prefix.length)),
    };
    const before = files.length;
    let at = base;
    let top = await this.#resolve(at);
    // Find the nearest ancestor that exists. The missing directory may be inside the output of a
    // job that has not run yet.
    while (top === undefined) top = await this.#resolve((at = posix.dirname(at)));
    const exists = at === base && top.kind === "directory";
    if (exists) await this.#visit(top, base, selection, kind === "directory");
    else await this.#admit(top, at, selection);
    if (!exists || (kind === "glob" && files.length === before)) absent.push(path);
  }

  /** Returns whether every listed directory is still in the namespace. */
  async isIntact(): Promise<boolean> {
    for (const directory of this.#visited) {
      await this.#view.rest();
      if (!isReachable(this.#view.reader, directory)) return false;
    }
    return true;
  }

  async #resolve(path: string): Promise<Inode | undefined> {
    return this.#inodeIn(await this.#view.resolve(path), path);
  }

  #inodeIn(found: Found, path: string): Inode | undefined {
    if (found.found) return found.inode;
    if (found.indexed !== undefined) throw inDataSet(path);
    if (found.code === "PermissionDenied") throw this.#denied(path);
    return undefined;
  }

  async #visit(node: Inode, path: string, selection: Selection, isMatch: boolean): Promise<void> {
    if (node.kind !== "directory" && !(node.kind === "file" && isMatch)) return;
    if (this.#open.has(node.id) || !(await this.#admit(node, path, selection))) return;
    if (path.length >= maxJobPathBytes) {
      throw inputError("NameTooLong", path, `a path must be shorter than ${maxJobPathBytes} bytes`);
    }
    if (node.kind === "file") {
      this.#addFile({ input: selection.input, path, inode: node.id, version: node.version });
      return;
    }
    if (isDataSetRoot(this.#view.reader, node)) throw inDataSet(path);
    let isEmpty = true;
    this.#open.add(node.id);
    for await (const { name, child } of this.#entriesOf(node.id, path)) {
      isEmpty = false;
      const below = posix.join(path, name);
      const isSelected = isMatch || selection.matches(below);
      if (!isSelected && !selection.mayMatchBelow(below)) continue;
      const entry = inodeOf(this.#view.reader, child);
      // Look the name up again if its inode is gone, because it may have been replaced.
      const isDirect = entry !== undefined && entry.kind !== "symlink";
      if (isDirect) await this.#visit(entry, below, selection, isSelected);
      else await this.#follow(child, below, selection, isSelected);
    }
    this.#open.delete(node.id);
    if (isEmpty && isMatch && this.#open.size > 0) {
      this.#addFile({
        input: selection.input,
        path,
        inode: node.id,
        version: 0,
        isDirectory: true,
      });
    }
  }

  async #follow(link: InodeId, path: string, selection: Selection, isMatch: boolean) {
    const found = await this.#view.resolve(path);
    const dataSetEntry = isMatch ? this.#links.dataSetEntryOf(found) : undefined;
    if (dataSetEntry === undefined) {
      const target = this.#inodeIn(found, path);
      if (target !== undefined) await this.#visit(target, path, selection, isMatch);
      return;
    }
    const linkedPath = await this.#links.declaredPathOf(dataSetEntry);
    if (linkedPath === undefined) {
      const dataSet = quoted(pathOf(this.#view.reader, dataSetEntry.root.id) ?? "");
      const reason = `it is a link into the data set ${dataSet}; declare that, or the part with the link's target, as an input too`;
      throw inputError("InvalidArgument", path, reason);
    }
    const { input } = selection;
    this.#addFile({ input, path, inode: link, version: 0, isDirectory: true, linkedPath });
  }

  async *#entriesOf(directory: InodeId, path: string) {
    const view = this.#view;
    const { reader, caller } = view;
    await view.loadAttributes([directory]);
    const inode = inodeOf(reader, directory);
    if (inode === undefined) return;
    if (!may(reader, caller, inode, permission.read | permission.execute)) throw this.#denied(path);
    await view.sync(directory);
    for await (const page of namePages(reader, directory, pageLimit)) {
      this.#entries += page.length;
      if (this.#entries > maxEntries) {
        const reason = `the job's input directories have more than ${maxEntries} entries`;
        throw inputError("TooLarge", path, reason);
      }
      await reader.readAhead(page.map(({ child }) => inodeKey(child)));
      for (const entry of page) {
        await view.rest();
        yield entry;
      }
    }
  }

  #addFile(file: InputFile): void {
    this.#bytes += file.path.length;
    if (this.listing.files.push(file) <= maxInputFiles && this.#bytes <= maxManifestBytes) return;
    const limit = `${maxInputFiles} files, with ${maxManifestBytes / 2 ** 20} MiB of paths`;
    throw inputError("TooLarge", file.path, `a job reads at most ${limit}; split the job`);
  }

  /**
   * Records the job that produces the inode, if any. Returns whether the inode's content may be
   * included in the listing.
   */
  async #admit(node: Inode, path: string, { input }: Selection): Promise<boolean> {
    const { reader } = this.#view;
    const producer = node.lineage?.producer;
    const isOutput = producer !== undefined && lineageOf(reader, producer) !== undefined;
    if (isOutput && (await this.#isDownstream(producer))) return false;
    if (node.kind === "directory") this.#visited.add(node.id);
    if (!isOutput) return true;
    this.listing.producers.set(producer, { input, path });
    if (!isUncomputed(reader, node)) return true;
    this.listing.unrun.add(producer);
    return false;
  }

  /**
   * Returns whether job `id` is a version of the job whose inputs are being listed, or depends on
   * such a version.
   */
  async #isDownstream(id: LineageId): Promise<boolean> {
    const { reader } = this.#view;
    const known = id < this.#origin ? false : this.#downstream.get(id);
    if (known !== undefined) return known;
    this.#downstream.set(id, false);
    await this.#view.rest();
    const record = lineageOf(reader, id);
    if (record === undefined) return false;
    let result = (record.origin ?? id) === this.#origin;
    for (const parent of producersOf(reader, record)) result ||= await this.#isDownstream(parent);
    this.#downstream.set(id, result);
    return result;
  }

  #denied(path: string): WeirError {
    return inputError(
      "PermissionDenied",
      path,
      `user ${uidOf(this.#view.caller) ?? 0} may not read it`,
    );
  }
}
