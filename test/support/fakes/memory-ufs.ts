/**
 * An in-memory UFS that behaves like a local directory. Each visible change awaits three hooks:
 * `beforeStep` first, `inFlight` once it cannot be cancelled, and `afterStep` before returning.
 */
import { WeirError } from "../../../src/lib/errors.ts";
import { temporaryPrefix } from "../../../src/lib/reserved-names.ts";
import { requireExpected } from "../../../src/ufs/conditions.ts";
import { requirePermit, refuseIfAborted } from "../../../src/ufs/errors.ts";
import { deleteEach } from "../../../src/ufs/batch-delete.ts";
import {
  assertLength,
  componentsOf,
  rejectExchangePath,
  internalComponentsOf,
  replacedName,
  splitPath,
} from "../../../src/ufs/paths.ts";
import type {
  RetainOptions,
  Conditional,
  Expected,
  FileDeleteResult,
  FileToRemove,
  OperationControl,
  LinkOptions,
  Move,
  Removal,
  UfsAttributes,
  UnderFileSystem,
} from "../../../src/ufs/types.ts";
import type { UfsListEntry, UfsStat } from "../../../src/ufs/entries.ts";

interface MemoryNode {
  readonly stat: UfsStat;
  readonly content: Buffer;
}

const nothing = Buffer.alloc(0);

export class MemoryUfs implements UnderFileSystem {
  readonly uri = "memory://store";
  readonly readOnly = false;
  /** Files and directories by path. */
  readonly nodes = new Map<string, MemoryNode>();
  /** A directory that is renamed onto another joins it, as in a bucket. */
  joinsDirectories = false;
  beforeStep: () => Promise<void> = () => Promise.resolve();
  inFlight: () => Promise<void> = () => Promise.resolve();
  afterStep: () => Promise<void> = () => Promise.resolve();
  /** Number of files passed to batch deletes. */
  removedTogether = 0;
  /** A name that this UFS always rejects. */
  refused: string | undefined;
  #prints = 0;

  constructor() {
    this.#put("", "directory", {}, nothing);
  }

  list(path: string, options: { after?: string | undefined; limit: number }) {
    const prefix = path === "" ? "" : `${path}/`;
    if (this.nodes.get(path)?.stat.kind !== "directory") {
      return Promise.reject(this.#error("NotFound", "list", path));
    }
    const names = [...this.nodes.keys()]
      .filter((each) => each !== "" && each.startsWith(prefix))
      .map((each) => each.slice(prefix.length))
      .filter((name) => !name.includes("/") && !name.startsWith(temporaryPrefix))
      .filter((name) => options.after === undefined || name > options.after)
      .sort();
    const entries: UfsListEntry[] = names
      .slice(0, options.limit)
      .map((name) => ({ name, ...this.nodes.get(prefix + name)!.stat }));
    return Promise.resolve({ entries, last: names.length <= options.limit });
  }

  stat(path: string): Promise<UfsStat | undefined> {
    return Promise.resolve(this.nodes.get(path)?.stat);
  }

  async *read(
    path: string,
    options: { offset: number; length: number; fingerprint?: string | undefined },
  ): AsyncIterable<Uint8Array> {
    internalComponentsOf(path, "Cannot read");
    const { fingerprint, offset, length } = options;
    const found = [path, replacedPath(path)].map((each) => this.nodes.get(each));
    const node = found.find(
      (each) => each?.stat.fingerprint === (fingerprint ?? each?.stat.fingerprint),
    );
    if (found[0] === undefined && (fingerprint === undefined || node === undefined)) {
      throw this.#error("NotFound", "read", path);
    }
    if (node === undefined) throw this.#error("Stale", "read", path);
    yield await Promise.resolve(node.content.subarray(offset, offset + length));
  }

  async write(
    path: string,
    source: AsyncIterable<Uint8Array>,
    options: {
      size: number;
      attributes?: UfsAttributes;
      keeps?: string | undefined;
      retainAt?: string | undefined;
    } & Conditional,
  ): Promise<string> {
    componentsOf(path, "Cannot write");
    rejectExchangePath(path, "Cannot write");
    const parts: Uint8Array[] = [];
    for await (const part of source) {
      refuseIfAborted(options.signal, "Cannot write");
      parts.push(Buffer.from(part));
    }
    const content = Buffer.concat(parts);
    assertLength(content.length, options.size, "Cannot write");
    return this.#change(options, "write", path, () => {
      this.#need(path, options.expected);
      this.#makeParents(path);
      const present = this.nodes.get(path);
      if (present?.stat.kind === "directory") throw this.#error("IsDirectory", "write", path);
      if (present !== undefined && present.stat.fingerprint === options.keeps) {
        this.nodes.set(replacedPath(path), present);
      }
      if (options.retainAt !== undefined) this.#keep(path, { path: options.retainAt, must: true });
      return this.#put(path, "file", { mode: 0o644, ...options.attributes }, content);
    });
  }

  forgetReplaced(path: string, fingerprint: string): Promise<void> {
    const kept = replacedPath(path);
    if (this.nodes.get(kept)?.stat.fingerprint === fingerprint) this.nodes.delete(kept);
    return Promise.resolve();
  }

  async delete(path: string, what: Removal & OperationControl): Promise<FileDeleteResult> {
    internalComponentsOf(path, "Cannot delete");
    if (path === "") throw this.#error("InvalidArgument", "delete", path);
    const changed = await this.#change(what, "delete", path, () => {
      const stat = this.nodes.get(path)?.stat;
      if (stat === undefined || (stat.kind === "directory") === (what.of === "file")) return;
      if (what.of === "file") {
        const { fingerprint, unlinked } = what;
        if (fingerprint !== undefined && fingerprint !== stat.fingerprint)
          return { isChanged: true } as const;
        this.#keep(path, unlinked);
      }
      const below = this.#below(path);
      if (!below.every(isHidden)) return;
      for (const each of [...below, replacedPath(path), path]) this.nodes.delete(each);
      return undefined;
    });
    return { movedToUnlinkedPath: what.of === "file" && this.#lies(what.unlinked), ...changed };
  }

  deleteFiles(
    files: readonly FileToRemove[],
    going: OperationControl,
  ): Promise<readonly FileDeleteResult[]> {
    this.removedTogether += files.length;
    return deleteEach(this, files, going);
  }

  async rename(
    from: string,
    to: string,
    how: Move & OperationControl,
  ): Promise<{ movedToUnlinkedPath: boolean }> {
    componentsOf(from, "Cannot rename");
    componentsOf(to, "Cannot rename");
    if (to.startsWith(`${from}/`)) throw this.#error("InvalidArgument", "rename", from);
    await this.#change(how, "rename", from, () => {
      this.#need(from, how.source);
      if (how.of === "file") this.#need(to, how.expected);
      else if ((this.nodes.get(to)?.stat.kind ?? "directory") !== "directory")
        throw this.#error("NotDirectory", "rename", from);
      if (!this.nodes.has(from)) {
        if (this.nodes.has(to)) return;
        throw this.#error("NotFound", "rename", from);
      }
      this.#makeParents(to);
      this.#keep(to, how.unlinked);
      const joins = this.joinsDirectories && how.of !== "file";
      if (!joins && !this.#below(to).every(isHidden)) throw this.#error("NotEmpty", "rename", from);
      for (const each of [from, ...this.#below(from)]) {
        this.#move(each, to + each.slice(from.length));
      }
      this.nodes.delete(replacedPath(to));
      this.#move(replacedPath(from), replacedPath(to));
    });
    return { movedToUnlinkedPath: this.#lies(how.unlinked) };
  }

  async mkdir(
    path: string,
    attributes: UfsAttributes = {},
    going: OperationControl = {},
  ): Promise<void> {
    componentsOf(path, "Cannot make");
    rejectExchangePath(path, "Cannot make");
    await this.#change(going, "make directory", path, () => {
      this.#makeParents(path);
      const present = this.nodes.get(path);
      if (present !== undefined && present.stat.kind !== "directory") {
        throw this.#error("AlreadyExists", "make directory", path);
      }
      this.#put(path, "directory", attributes, nothing);
    });
  }

  async symlink(path: string, target: string, going: LinkOptions = {}): Promise<void> {
    componentsOf(path, "Cannot make");
    rejectExchangePath(path, "Cannot make");
    await this.#change(going, "make symbolic link", path, () => {
      this.#need(path, going.expected);
      this.#makeParents(path);
      this.#put(path, "symlink", going.attributes ?? {}, nothing, target);
    });
  }

  async setAttributes(path: string, attributes: UfsAttributes, going: Conditional = {}) {
    return this.#change(going, "change attributes of", path, () => {
      this.#need(path, going.expected);
      const node = this.nodes.get(path);
      if (node === undefined) throw this.#error("NotFound", "change attributes of", path);
      const stat = { ...node.stat, ...withoutAbsent(attributes) };
      // As with local files, a fingerprint is an object identity plus a timestamp.
      const [object] = stat.fingerprint.split("@");
      const { sec, nsec } = stat.mtime;
      const fingerprint =
        attributes.mtime === undefined
          ? stat.fingerprint
          : `${object!}@${String(sec)}.${String(nsec)}`;
      this.nodes.set(path, { stat: { ...stat, fingerprint }, content: node.content });
      return fingerprint;
    });
  }

  close(): Promise<void> {
    return Promise.resolve();
  }

  /** Writes a file at once, as another program would; false if the path cannot hold one. */
  writeFromOutside(path: string, content: string): boolean {
    const isDirectory = (at: string) => this.nodes.get(at)?.stat.kind === "directory";
    if (isDirectory(path) || !isDirectory(splitPath(path).parent)) return false;
    this.#put(path, "file", {}, Buffer.from(content));
    return true;
  }

  #need(path: string, expected: Expected): void {
    requireExpected(expected, this.nodes.get(path)?.stat.fingerprint, `Cannot change "${path}"`);
  }

  async #change<T>(
    going: OperationControl,
    verb: string,
    path: string,
    change: () => T,
  ): Promise<T> {
    await this.beforeStep();
    requirePermit(going, `Cannot ${verb} "${path}"`);
    await this.inFlight();
    const result = change();
    await this.afterStep();
    return result;
  }

  #put(
    path: string,
    kind: UfsStat["kind"],
    attributes: UfsAttributes,
    content: Buffer,
    target?: string,
  ): string {
    const { mode = 0o755, uid = 0, gid = 0, mtime = { sec: 0, nsec: 0 } } = attributes;
    const fingerprint = `print ${String(++this.#prints)}`;
    const size = kind === "file" ? content.length : 0;
    const stat = { kind, size, mode, uid, gid, mtime, fingerprint, target };
    this.nodes.set(path, { stat, content });
    return fingerprint;
  }

  /** Rejects an invalid path and creates its parent directories. */
  #makeParents(path: string): void {
    if (this.refused !== undefined && path.split("/").includes(this.refused)) {
      throw this.#error("NameTooLong", "make", path);
    }
    const { parent } = splitPath(path);
    const above = this.nodes.get(parent);
    if (above?.stat.kind === "directory") return;
    if (above !== undefined) throw this.#error("NotDirectory", "use", path);
    this.#makeParents(parent);
    this.#put(parent, "directory", {}, nothing);
  }

  #move(from: string, to: string): void {
    const node = this.nodes.get(from);
    if (node === undefined) return;
    this.nodes.set(to, node);
    this.nodes.delete(from);
  }

  #below(path: string): string[] {
    return [...this.nodes.keys()].filter((each) => each.startsWith(`${path}/`));
  }

  #keep(path: string, unlinked: RetainOptions | undefined): void {
    const node = this.nodes.get(path);
    if (unlinked === undefined || node?.stat.kind !== "file") return;
    this.nodes.set(unlinked.path, node);
  }

  #lies(unlinked: RetainOptions | undefined): boolean {
    return unlinked !== undefined && this.nodes.has(unlinked.path);
  }

  #error(code: ConstructorParameters<typeof WeirError>[0], verb: string, path: string): WeirError {
    return new WeirError(code, `Cannot ${verb} "${path}" in ${this.uri}: ${code}`);
  }
}

/** Returns whether the path is an internal one that a UFS hides. */
export function isHidden(path: string): boolean {
  return path.split("/").some((name) => name.startsWith(temporaryPrefix));
}

/** Returns the location of the object that a write to `path` replaced. */
function replacedPath(path: string): string {
  const { parent, name } = splitPath(path);
  return parent === "" ? replacedName(name) : `${parent}/${replacedName(name)}`;
}

function withoutAbsent(attributes: UfsAttributes): Partial<UfsStat> {
  return Object.fromEntries(Object.entries(attributes).filter(([, value]) => value !== undefined));
}
