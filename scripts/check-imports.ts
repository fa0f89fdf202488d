/**
 * Checks imports, type imports included (docs/ARCHITECTURE.md). Prints each forbidden import in
 * src/ and each cycle in src/ or bench/, and exits with status 1 if there are any.
 */
import { readdirSync, readFileSync } from "node:fs";
import { basename, dirname, join, relative } from "node:path";

/** Folder → the folders and files below src/ that it may import. `main.ts` files are exempt. */
const mayImport: Readonly<Record<string, readonly string[]>> = {
  lib: [],
  security: ["lib"],
  metrics: ["lib", "security"],
  raft: ["lib", "security"],
  journal: ["lib", "raft"],
  rpc: ["lib", "security", "blocks/messages.ts", "blocks/pages.ts"],
  "data-sets": ["lib", "rpc/protocol/data-sets.ts"],
  conversion: ["lib"],
  diagnostics: ["lib", "security", "metrics", "rpc"],
  master: [
    "lib",
    "security",
    "metrics",
    "diagnostics",
    "raft",
    "journal",
    "conversion",
    "rpc",
    "lineage",
    "blocks/pages.ts",
    "data-sets/totals.ts",
    "ufs/object-store/names.ts",
  ],
  ufs: [
    "lib",
    "rpc/inode-rules/acl.ts",
    "rpc/inode-rules/object-versions.ts",
    "rpc/inode-rules/rights.ts",
  ],
  blocks: ["lib", "security"],
  worker: [
    "lib",
    "security",
    "metrics",
    "diagnostics",
    "rpc",
    "blocks",
    "ufs",
    "lineage",
    "data-sets",
    "conversion/tiers.ts",
    "fuse/kernel/read-only.ts",
  ],
  lineage: ["lib", "rpc", "kubernetes/client.ts"],
  client: ["lib", "security", "metrics", "rpc", "blocks", "data-sets"],
  api: ["lib", "client", "rpc"],
  gateway: ["api", "lib", "security", "metrics", "diagnostics", "client", "rpc"],
  fuse: ["lib", "security", "metrics", "diagnostics", "client", "rpc"],
  kubernetes: ["lib", "security", "metrics", "client", "rpc"],
  // Backups and stopped masters' files are the masters' own: the offline tools for them live there.
  // `weir start` checks the root UFS and the format of the stored data before any server runs.
  cli: [
    "api",
    "lib",
    "security",
    "metrics",
    "client",
    "rpc",
    "journal",
    "lineage",
    "diagnostics/settings.ts",
    "master/backup",
    "master/fsck",
    "master/convert-directory.ts",
    "worker/tiers/stored-format.ts",
    "raft/membership/configuration-codec.ts",
    "ufs/open.ts",
    "ufs/hub/selection.ts",
  ],
};

/**
 * Folder → its subfolders, from the bottom up. A file may import from its own subfolder and from earlier
 * ones. "." holds the folder's own files, unless they are listed. A deeper folder that is not listed belongs to its parent.
 */
const layers: Readonly<Record<string, readonly string[]>> = {
  "master/state": [
    ...["core", "context"],
    ...["cluster", "mounts", "policies", "extents", "retention", "access", "sessions", "multipart"],
    ...["writeback", "directory-leases", "namespace", "conflicts", "trash", "content"],
    ...["lineage", "tree-ops"],
    ...["namespace", "removal", "multipart", "content", "writeback", "lineage", "restore"].map(
      (name) => `commands/${name}`,
    ),
    ...["commands", "."],
  ],
  master: [
    ...["metastore", "state", "auth", "runtime"],
    ...["rate-limits", "workers", "reads", "directory-leases", "sessions"],
    ...["ufs-sync", "replication", "gc", "writeback", "problems", "notifications"],
    ...["lineage", "data-sets", "tree-ops", "backup", "fsck"],
    ...["leader", "handlers", "monitoring", "."],
  ],
  worker: [
    ...["threads", "tiers", "eviction", "block-files", "storage", "maintenance"],
    ...["mounts", "ufs-load", "auth", "read", "short-circuit"],
    ...["data-sets", "jobs", "writeback", "tasks", "heartbeat", "nats", "."],
  ],
  client: [
    ...["path-names.ts", "path-errors.ts", "caller.ts", "traffic.ts", "workers.ts"],
    ...["executor", "inode-updates.ts", "file-system.ts", "derived-files.ts", "short-circuit"],
    ...["metadata", "session", "retry-while-busy.ts", "directory-leases"],
    ...["read", "write", "data-sets", "inode-client-options.ts", "prefetch", "files"],
    ...["inodes", "locks", "commit", "inode-client.ts", "deferred-writes"],
    ...["wiring.ts", "token-renewal.ts", "connection.ts", "paths.ts"],
    ...["by-path", "batch", "trash", "lineage", "admin", "monitoring"],
    ...["client.ts", "procedures", "sdk", "sdk.ts"],
  ],
};

/** Matches imports as the formatter writes them. */
const imports = /(?:from |import |import\()"(\.[^"]+\.ts|nats)"/g;
const loadsSchemas = /^import (?!type )[^;]*\/schemas\//m;

/** File → the files that it imports. Paths are relative to the repository. */
const graph = new Map<string, Set<string>>();

for (const root of ["src", "bench"]) {
  for (const name of readdirSync(root, { recursive: true, encoding: "utf8" })) {
    if (!name.endsWith(".ts")) continue;
    const file = join(root, name);
    const targets = new Set<string>();
    graph.set(file, targets);
    const text = readFileSync(file, "utf8");
    if (/^src\/(?!gateway\/|api\/schemas\/)/.test(file) && loadsSchemas.test(text)) {
      process.stdout.write(`${file} loads an API schema, which slows the CLI: use import type\n`);
      process.exitCode = 1;
    }
    for (const [, imported] of text.matchAll(imports)) {
      if (imported !== "nats") targets.add(join(dirname(file), imported!));
      const why = root === "src" ? whyNot(name, imported!) : undefined;
      if (why === undefined) continue;
      process.stdout.write(`${file} imports "${imported!}": ${why}\n`);
      process.exitCode = 1;
    }
  }
}

const visited = new Set<string>();
for (const file of graph.keys()) reportCycles(file, []);

/** Searches depth first, and prints a cycle for each import that leads back into `path`. */
function reportCycles(file: string, path: readonly string[]): void {
  if (path.includes(file)) {
    const cycle = [...path.slice(path.indexOf(file)), file];
    process.stdout.write(`Import cycle: ${cycle.join(" → ")}\n`);
    process.exitCode = 1;
  }
  if (visited.has(file)) return;
  visited.add(file);
  for (const target of graph.get(file) ?? []) reportCycles(target, [...path, file]);
}

function whyNot(file: string, imported: string): string | undefined {
  if (basename(file) === "main.ts") return undefined;
  const folder = file.split("/")[0]!;
  if (imported === "nats") return folder === "blocks" ? undefined : "only src/blocks speaks NATS";
  const allowed = [folder, ...(mayImport[folder] ?? [])];
  const target = join(dirname(file), imported);
  // The innermost folder comes first.
  for (const [root, order] of Object.entries(layers)) {
    if (![file, target].every((each) => each.startsWith(`${root}/`))) continue;
    const [from, to] = [file, target].map((each) => layerOf(relative(root, each), order));
    const unlisted = [from!, to!].find((each) => !order.includes(each));
    if (unlisted !== undefined) return `add "${root}/${unlisted}" to layers and to the code map`;
    const isUpward = order.indexOf(to!) > order.indexOf(from!);
    return isUpward ? `"${to!}" is a higher layer of ${root}/ than "${from!}"` : undefined;
  }
  if (allowed.some((each) => target === each || target.startsWith(`${each}/`))) return undefined;
  return `it may import only ${allowed.join(", ")}`;
}

function layerOf(path: string, order: readonly string[]): string {
  if (order.includes(path)) return path;
  if (path.includes("/")) return layerOf(dirname(path), order);
  return path.endsWith(".ts") && order.includes(".") ? "." : path;
}
