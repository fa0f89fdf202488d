/** Comparable descriptions of the expected tree, the namespace and the UFS, one line per path. */
import type { WeirClient } from "../../../src/client/client.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import type { TreeNode } from "./tree-workload.ts";

/** Descriptions keyed and sorted by path. */
export type ShownTree = Readonly<Record<string, string>>;

/** Describes the expected tree. `hasModes` is false for a UFS that stores no modes. */
export function toldTree(nodes: Iterable<[string, TreeNode]>, hasModes: boolean): ShownTree {
  const lines = [...nodes].map(([path, of]) => [path, lineOf(of, hasModes)] as const);
  return Object.fromEntries(lines.sort(([a], [b]) => (a < b ? -1 : 1)));
}

function lineOf(of: TreeNode, hasModes: boolean): string {
  if (of.kind === "symlink") return `symlink to ${of.target}`;
  const mode = hasModes ? ` ${of.mode.toString(8)}` : "";
  if (of.kind === "directory") return `directory${mode}`;
  return `file${mode}, ${String(of.content.length)} bytes "${of.content.slice(0, 8)}"`;
}

interface Found {
  readonly kind: string;
  readonly mode: number;
  readonly target?: string | undefined;
}

async function nodeOf(
  { kind, mode, target }: Found,
  read: () => AsyncIterable<Uint8Array>,
): Promise<TreeNode> {
  if (kind === "directory") return { kind, mode };
  if (kind === "symlink") return { kind, target: target! };
  const pieces: Uint8Array[] = [];
  for await (const piece of read()) pieces.push(piece);
  return { kind: "file", mode, content: Buffer.concat(pieces).toString("latin1") };
}

/** Describes the namespace at and below `root`, including file contents. */
export async function namespaceTree(
  client: WeirClient,
  root: string,
): Promise<Map<string, TreeNode>> {
  const nodes = new Map<string, TreeNode>();
  for await (const { path, status } of client.walk(root)) {
    nodes.set(path, await nodeOf(status, () => client.readFile(path)));
  }
  return nodes;
}

/** Describes the UFS at and below `path`, prefixing each path with `at`. */
export async function storeTree(
  ufs: UnderFileSystem,
  path: string,
  at: string,
): Promise<Map<string, TreeNode>> {
  const nodes = new Map<string, TreeNode>();
  const walk = async (of: string, found: Found & { readonly size: number }) => {
    const read = () => ufs.read(of, { offset: 0, length: found.size });
    nodes.set(`${at}/${of}`, await nodeOf(found, read));
    if (found.kind !== "directory") return;
    const { entries } = await ufs.list(of, { limit: 10_000 });
    for (const entry of entries) await walk(`${of}/${entry.name}`, entry);
  };
  await walk(path, (await ufs.stat(path))!);
  return nodes;
}
