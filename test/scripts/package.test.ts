import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { cpSync, mkdirSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { LocalCluster } from "../support/local-cluster.ts";
import { withTempDir } from "../support/temp-dir.ts";

const root = join(import.meta.dirname, "../..");
const program = `
import { connect } from "weir";
const weir = await connect();
await weir.writeFile("/packed", new TextEncoder().encode("from the SDK"));
await weir.close();
`;

describe("the npm package", () => {
  it("has the chart, the units and a working CLI and SDK when it is packed from unbuilt sources", () =>
    withTempDir(async (directory) => {
      const project = join(directory, "project");
      install(pack(join(directory, "sources")), project);
      run(root, "diff", "--recursive", "deploy", join(project, "node_modules/weir/deploy"));
      const cluster = await LocalCluster.start({ directory: project, masters: 1, workers: 1 });
      try {
        // Neither program is given the configuration: both must find ./weir.yaml.
        const node = (...args: string[]) => run(project, process.execPath, ...args);
        writeFileSync(join(project, "write.mjs"), program);
        node("write.mjs");
        const cli = "node_modules/weir/dist/programs/cli/main.js";
        assert.equal(node(cli, "fs", "cat", "/packed"), "from the SDK");
      } finally {
        await cluster.close();
      }
    })).timeout(300_000);
});

/** Packs a copy of the sources and returns the path of the archive. */
function pack(sources: string): string {
  const inputs = /^(src|dashboard|deploy|scripts|.*\.json)$/;
  for (const name of readdirSync(root).filter((each) => inputs.test(each))) {
    cpSync(join(root, name), join(sources, name), { recursive: true });
  }
  symlinkSync(join(root, "node_modules"), join(sources, "node_modules"));
  return join(sources, run(sources, "npm", "pack", "--silent").trim());
}

/** Unpacks the archive and links only its declared dependencies, so that no registry is needed. */
function install(archive: string, project: string): void {
  const target = join(project, "node_modules/weir");
  mkdirSync(target, { recursive: true });
  run(target, "tar", "-xzf", archive, "--strip-components=1");
  const manifest = readFileSync(join(target, "package.json"), "utf8");
  for (const name of Object.keys((JSON.parse(manifest) as { dependencies: object }).dependencies)) {
    const link = join(project, "node_modules", name);
    mkdirSync(dirname(link), { recursive: true });
    symlinkSync(join(root, "node_modules", name), link);
  }
}

function run(cwd: string, command: string, ...args: string[]): string {
  return execFileSync(command, args, { cwd, encoding: "utf8", timeout: 240_000 });
}
