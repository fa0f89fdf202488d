/**
 * A reference model of the namespace: only files and directories, with no UFS, leases, versions or
 * times. It executes each committed command and returns the expected result.
 */
import type { ErrorCode } from "../../src/lib/errors.ts";
import { rootInodeId } from "../../src/lib/ids.ts";
import type { CommandResult } from "../../src/rpc/protocol/command-result.ts";
import type { Command } from "../../src/rpc/protocol/commands.ts";

/** A command's expected result, or undefined if the model cannot predict it. */
export type Expected = ErrorCode | "done" | undefined;

interface Node {
  readonly isDirectory: boolean;
  mode: number;
  /** A directory's children by name. */
  readonly children: Map<string, number>;
  /** A directory's parent. Undefined for the root and for a removed tree. */
  parent: number | undefined;
  nlink: number;
}

type CommandOf<K extends Command["kind"]> = Extract<Command, { kind: K }>;

export class PlainTree {
  #nodes = new Map<number, Node>([
    [
      rootInodeId,
      { isDirectory: true, mode: 0o755, children: new Map(), parent: undefined, nlink: 2 },
    ],
  ]);

  /** The child of that name, if there is one. */
  child(parent: number, name: string): number | undefined {
    return this.#nodes.get(parent)?.children.get(name);
  }

  mode(inode: number): number | undefined {
    return this.#nodes.get(inode)?.mode;
  }

  /** Directories that can be reached from the root, with the names in each. */
  directories(): ReadonlyMap<number, ReadonlyMap<string, number>> {
    const found = [...this.#nodes].filter(
      ([id, { isDirectory }]) => isDirectory && this.#isInTree(id),
    );
    return new Map(found.map(([id, { children }]) => [id, children]));
  }

  copy(): PlainTree {
    const copy = new PlainTree();
    const nodes = [...this.#nodes].map(
      ([id, node]) => [id, { ...node, children: new Map(node.children) }] as const,
    );
    copy.#nodes = new Map(nodes);
    return copy;
  }

  /** Executes a command. `result` is the real result, which supplies new inode ids. */
  execute(command: Command, result: CommandResult): Expected {
    const { kind } = command;
    if (kind === "create") return this.#create(command, result);
    if (kind === "link") return this.#link(command);
    if (kind === "unlink" || kind === "rmdir" || kind === "deleteTree")
      return this.#remove(command, result);
    if (kind === "rename") return this.#rename(command);
    if (kind === "setAttributes") return this.#setAttributes(command);
    return undefined;
  }

  #directory(id: number): Node | ErrorCode {
    const node = this.#nodes.get(id);
    if (node === undefined) return "NotFound";
    return node.isDirectory ? node : "NotDirectory";
  }

  #isInTree(id: number): boolean {
    let at: number | undefined = id;
    while (at !== undefined && at !== rootInodeId) at = this.#nodes.get(at)?.parent;
    return at === rootInodeId;
  }

  #create(command: CommandOf<"create">, result: CommandResult): Expected {
    const { parent: at, name, fileKind, mode, exclusive } = command;
    const parent = this.#directory(at);
    const existing = this.child(at, name);
    if (existing !== undefined && !exclusive && fileKind === "file") {
      return this.#nodes.get(existing)!.isDirectory ? "IsDirectory" : "done";
    }
    if (typeof parent === "string") return parent;
    if (existing !== undefined) return "AlreadyExists";
    if (!this.#isInTree(at)) return "NotFound";
    const made = result.ok ? result.status?.inode : undefined;
    // A rolled-back create has no real id, so use a placeholder.
    const id = made ?? -1 - this.#nodes.size;
    const isDirectory = fileKind === "directory";
    parent.children.set(name, id);
    const nlink = isDirectory ? 2 : 1;
    this.#nodes.set(id, { isDirectory, mode, children: new Map(), parent: at, nlink });
    return "done";
  }

  #link({ inode, parent: at, name }: CommandOf<"link">): Expected {
    const parent = this.#directory(at);
    if (typeof parent === "string") return parent;
    const node = this.#nodes.get(inode);
    if (node === undefined) return "NotFound";
    if (node.isDirectory) return "NotPermitted";
    if (node.nlink === 0) return "NotFound";
    if (parent.children.has(name)) return "AlreadyExists";
    if (!this.#isInTree(at)) return "NotFound";
    if (!this.#isShown(inode)) return "NotFound";
    parent.children.set(name, inode);
    node.nlink++;
    return "done";
  }

  #remove(
    { parent: at, name, kind }: CommandOf<"unlink" | "rmdir" | "deleteTree">,
    result: CommandResult,
  ): Expected {
    const parent = this.#directory(at);
    if (typeof parent === "string") return parent;
    const id = parent.children.get(name);
    const node = id === undefined ? undefined : this.#nodes.get(id);
    if (id === undefined || node === undefined) return "NotFound";
    if (kind === "unlink" && node.isDirectory) return "IsDirectory";
    if (kind === "rmdir" && !node.isDirectory) return "NotDirectory";
    if (kind === "rmdir" && node.children.size > 0) return "NotEmpty";
    // Whether a tree can go at once depends on the UFS, which this model does not have.
    if (node.children.size > 0 && !result.ok && result.code === "NotEmpty") return "NotEmpty";
    this.#drop(id, node, parent, name, node.children.size === 0);
    return "done";
  }

  #drop(id: number, node: Node, parent: Node, name: string, isGone: boolean): void {
    parent.children.delete(name);
    if (!node.isDirectory) node.nlink--;
    else if (isGone) this.#nodes.delete(id);
    else node.parent = undefined;
  }

  #isShown(id: number): boolean {
    return [...this.directories().values()].some((names) => [...names.values()].includes(id));
  }

  #rename(command: CommandOf<"rename">): Expected {
    const { sourceParent, sourceName, targetParent, targetName, noReplace } = command;
    const from = this.#directory(sourceParent);
    if (typeof from === "string") return from;
    const to = this.#directory(targetParent);
    if (typeof to === "string") return to;
    if (!this.#isInTree(sourceParent) || !this.#isInTree(targetParent)) return "NotFound";
    const sourceId = from.children.get(sourceName);
    if (sourceId === undefined) return "NotFound";
    const source = this.#nodes.get(sourceId)!;
    const targetId = to.children.get(targetName);
    if (targetId !== undefined && noReplace) return "AlreadyExists";
    if (targetId === sourceId) return "done";
    if (source.isDirectory && this.#isInside(targetParent, sourceId)) return "InvalidArgument";
    if (targetId !== undefined) {
      const target = this.#nodes.get(targetId)!;
      if (source.isDirectory && !target.isDirectory) return "NotDirectory";
      if (!source.isDirectory && target.isDirectory) return "IsDirectory";
      if (target.children.size > 0) return "NotEmpty";
      this.#drop(targetId, target, to, targetName, true);
    }
    from.children.delete(sourceName);
    to.children.set(targetName, sourceId);
    if (source.isDirectory) source.parent = targetParent;
    return "done";
  }

  #isInside(id: number, above: number): boolean {
    let at: number | undefined = id;
    while (at !== undefined && at !== above) at = this.#nodes.get(at)?.parent;
    return at === above;
  }

  #setAttributes({ inode, mode }: CommandOf<"setAttributes">): Expected {
    const node = this.#nodes.get(inode);
    if (node === undefined) return "NotFound";
    // An unlinked file may exist for as long as it is held open.
    if (!node.isDirectory && node.nlink === 0) return undefined;
    if (mode !== undefined) node.mode = mode;
    return "done";
  }
}
