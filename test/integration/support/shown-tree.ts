/** A tree as clients were told that it is, as the namespace shows it, and as a store has it: each a line for a path. */
import type { WeirClient } from "../../../src/client/client.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import type { TreeNode } from "./tree-workload.ts";

/** By path, in the order of the paths. */
export type ShownTree = Readonly<Record<string, string>>;

/** Without `hasModes`: of a store that keeps none. */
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

/** What the namespace shows below `root`, that included, with the bytes of all files. */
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

/** What a store has at and below `path`, with `at` before each path. */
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
