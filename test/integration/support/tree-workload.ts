/**
 * A client that makes random changes to its own tree and keeps a model of the acknowledged state.
 * The changes depend only on the seed, not on timing.
 */
import type { WeirClient } from "../../../src/client/client.ts";
import type { Random } from "../../../src/lib/clock.ts";

const names = ["a", "b", "c", "d", "é"];
const modes = { file: [0o600, 0o640, 0o644, 0o755], directory: [0o700, 0o750, 0o755] } as const;
/** Small enough that names are soon reused. */
const maxPaths = 40;

/** An inode in the model. Hard links share one node. */
export type TreeNode =
  | { readonly kind: "file"; content: string; mode: number }
  | { readonly kind: "directory"; mode: number }
  | { readonly kind: "symlink"; readonly target: string };

type Change = (path: string) => Promise<boolean>;

export class TreeWorkload {
  readonly #client: WeirClient;
  readonly #random: Random;
  readonly root: string;
  /** The expected nodes by path, including the root. */
  readonly tree = new Map<string, TreeNode>();
  /** Recent changes, for failure reports. */
  readonly done: string[] = [];
  #writes = 0;
  #lastWritten = "";

  /** `root` must be a directory of mode 755 that only this workload uses. */
  constructor(client: WeirClient, random: Random, root: string) {
    this.#client = client;
    this.#random = random;
    this.root = root;
    this.tree.set(root, { kind: "directory", mode: 0o755 });
  }

  /** Makes one random change, which must succeed. */
  async act(): Promise<void> {
    while (!(await this.#choose()(this.#anyPath()))) {
      // Not every change can be made to every path.
    }
  }

  /**
   * Overwrites, renames or deletes `path`. If it does not exist, uses the most recently written
   * file, whose write-back may be in flight.
   */
  async disturb(path: string): Promise<void> {
    const changes = [this.#overwrite, this.#move, this.#unlink] as const;
    const of = this.tree.has(path) ? path : this.#lastWritten;
    await changes[this.#random.below(changes.length)]!(of);
  }

  #choose(): Change {
    const isFull = this.tree.size > maxPaths;
    const growing = [this.#write, this.#write, this.#write, this.#link, this.#symlink, this.#mkdir];
    const others = [this.#overwrite, this.#move, this.#move, this.#moveOnto, this.#exchange];
    const shrinking = [this.#unlink, this.#unlink, this.#rmdir, this.#removeTree];
    const all = [...(isFull ? [] : growing), ...others, this.#chmod, ...shrinking];
    return all[this.#random.below(all.length)]!;
  }

  readonly #write: Change = async () => {
    const path = this.#freePath();
    return path !== undefined && this.#put(path);
  };

  readonly #overwrite: Change = async (path) =>
    this.tree.get(path)?.kind === "file" && this.#put(path);

  async #put(path: string): Promise<boolean> {
    const content = `${String(++this.#writes)} `.repeat(1 + this.#random.below(2000));
    const mode = this.#modeOf("file");
    this.#lastWritten = path;
    return this.#do(
      `write ${path}`,
      () => this.#client.writeFile(path, Buffer.from(content), { mode }),
      () => {
        const file = this.tree.get(path);
        if (file?.kind === "file") file.content = content;
        else this.tree.set(path, { kind: "file", content, mode });
      },
    );
  }

  readonly #mkdir: Change = async () => {
    const path = this.#freePath();
    if (path === undefined) return false;
    const mode = this.#modeOf("directory");
    const make = () => this.#client.mkdir(path, { mode });
    return this.#do(`mkdir ${path}`, make, () => this.tree.set(path, { kind: "directory", mode }));
  };

  readonly #symlink: Change = async () => {
    const path = this.#freePath();
    if (path === undefined) return false;
    const target = `to ${String(++this.#writes)}`;
    const make = () => this.#client.symlink(target, path);
    return this.#do(`symlink ${path}`, make, () =>
      this.tree.set(path, { kind: "symlink", target }),
    );
  };

  readonly #link: Change = async (path) => {
    const [file, to] = [this.tree.get(path), this.#freePath()];
    if (file?.kind !== "file" || to === undefined) return false;
    const make = () => this.#client.link(path, to);
    return this.#do(`link ${path} ${to}`, make, () => this.tree.set(to, file));
  };

  readonly #chmod: Change = async (path) => {
    const of = this.tree.get(path);
    if (of === undefined || of.kind === "symlink") return false;
    const mode = this.#modeOf(of.kind);
    const change = () => this.#client.setAttributes(path, { mode });
    return this.#do(`chmod ${path}`, change, () => (of.mode = mode));
  };

  readonly #move: Change = async (path) => {
    const to = this.#freePath();
    if (path === this.root || !this.tree.has(path) || to === undefined) return false;
    if (to.startsWith(`${path}/`)) return false;
    const move = () => this.#client.rename(path, to);
    return this.#do(`rename ${path} ${to}`, move, () => this.#moved(path, to));
  };

  readonly #moveOnto: Change = async (path) => {
    const to = this.#anyPath();
    const [source, target] = [this.tree.get(path), this.tree.get(to)];
    if (source === undefined || target === undefined || source === target) return false;
    if ((source.kind === "directory") !== (target.kind === "directory")) return false;
    // A rename can only replace an empty directory, and cannot target the source's subtree.
    if (path === this.root || this.#below(to).length > 1 || to.startsWith(`${path}/`)) return false;
    const move = () => this.#client.rename(path, to);
    return this.#do(`rename ${path} onto ${to}`, move, () => this.#moved(path, to));
  };

  readonly #exchange: Change = async (path) => {
    const other = this.#anyPath();
    const isWithin = `${path}/`.startsWith(`${other}/`) || `${other}/`.startsWith(`${path}/`);
    if (isWithin || this.tree.get(path) === this.tree.get(other)) return false;
    const exchange = () => this.#client.rename(path, other, { exchange: true });
    return this.#do(`exchange ${path} ${other}`, exchange, () => {
      this.#moved(path, "\0");
      this.#moved(other, path);
      this.#moved("\0", other);
    });
  };

  readonly #unlink: Change = async (path) => {
    const of = this.tree.get(path);
    if (of === undefined || of.kind === "directory") return false;
    return this.#remove("unlink", path);
  };

  readonly #rmdir: Change = async (path) => {
    if (this.tree.get(path)?.kind !== "directory" || path === this.root) return false;
    if (this.#below(path).length > 1) return false;
    return this.#remove("rmdir", path);
  };

  readonly #removeTree: Change = async (path) => {
    // Do this only occasionally, or the tree would stay nearly empty.
    if (path === this.root || this.#random.below(3) > 0) return false;
    return this.#remove("rm -r", path);
  };

  #remove(how: string, path: string): Promise<boolean> {
    const remove = () => this.#client.remove(path, { recursive: how === "rm -r" });
    return this.#do(`${how} ${path}`, remove, () => {
      for (const each of this.#below(path)) this.tree.delete(each);
    });
  }

  async #do(what: string, change: () => Promise<unknown>, learn: () => void): Promise<boolean> {
    this.done.push(what);
    await change().catch((cause: unknown) => {
      throw new Error(`Cannot ${what}: ${String(cause)}`, { cause });
    });
    learn();
    return true;
  }

  /** Returns a path and all its descendants. */
  #below(path: string): string[] {
    return [...this.tree.keys()].filter((each) => `${each}/`.startsWith(`${path}/`));
  }

  #moved(from: string, to: string): void {
    for (const each of this.#below(from)) {
      this.tree.set(to + each.slice(from.length), this.tree.get(each)!);
      this.tree.delete(each);
    }
  }

  #modeOf(kind: "file" | "directory"): number {
    return modes[kind][this.#random.below(modes[kind].length)]!;
  }

  #anyPath(): string {
    const paths = [...this.tree.keys()];
    return paths[this.#random.below(paths.length)]!;
  }

  #freePath(): string | undefined {
    const directories = [...this.tree].filter(([, { kind }]) => kind === "directory");
    const [directory] = directories[this.#random.below(directories.length)]!;
    const name = Buffer.from(names[this.#random.below(names.length)]!).toString("latin1");
    const path = `${directory}/${name}`;
    return this.tree.has(path) ? undefined : path;
  }
}
