/** Enforces the import rules of docs/ARCHITECTURE.md. Prints violations and fails on any. */
import { readdirSync, readFileSync } from "node:fs";
import { basename, dirname, join } from "node:path";

/**
 * Folder → folders below src/ that it may import. `main.ts` files are composition roots and may
 * import anything.
 */
const mayImport: Readonly<Record<string, readonly string[]>> = {
  lib: [],
  raft: ["lib"],
  journal: ["lib", "raft"],
  rpc: ["lib"],
  master: ["lib", "raft", "journal", "rpc", "lineage"],
  ufs: ["lib"],
  blocks: ["lib"],
  worker: ["lib", "rpc", "blocks", "ufs", "lineage"],
  lineage: ["lib", "rpc"],
  client: ["lib", "rpc", "blocks"],
  fuse: ["lib", "client", "rpc"],
  // The offline tools for backups and stopped masters live in src/master.
  cli: ["lib", "client", "rpc", "journal", "lineage", "master/backup", "master/fsck"],
};

/** Matches imports as the formatter writes them. */
const imports = /(?:from |import |import\()"(\.[^"]+\.ts|nats)"/g;

for (const file of readdirSync("src", { recursive: true, encoding: "utf8" })) {
  if (!file.endsWith(".ts") || basename(file) === "main.ts") continue;
  for (const [, imported] of readFileSync(join("src", file), "utf8").matchAll(imports)) {
    const why = whyNot(file, imported!);
    if (why === undefined) continue;
    process.stdout.write(`src/${file} imports "${imported!}": ${why}\n`);
    process.exitCode = 1;
  }
}

function whyNot(file: string, imported: string): string | undefined {
  const folder = file.split("/")[0]!;
  if (imported === "nats") return folder === "blocks" ? undefined : "only src/blocks speaks NATS";
  const allowed = [folder, ...(mayImport[folder] ?? [])];
  const target = join(dirname(file), imported);
  if (allowed.some((each) => target.startsWith(`${each}/`))) return undefined;
  return `it may import only ${allowed.join(", ")}`;
}
