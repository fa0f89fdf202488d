/** Installs the working tree as users install Weir, with the real npm, outside the checkout. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { commandBlock } from "../support/page-commands.ts";

const root = join(import.meta.dirname, "../..");
const program = `
import { connect } from "weir";
const weir = await connect();
await weir.writeFile("/packed", new TextEncoder().encode("from the SDK"));
await weir.close();
`;

describe("the npm package [needs: fuse]", function () {
  this.timeout(1_200_000);
  let directory: string;
  let sources: string;

  beforeEach(() => {
    directory = mkdtempSync(join(tmpdir(), "weir-test-"));
    sources = commitSources(directory);
  });
  afterEach(() => rmSync(directory, { recursive: true, force: true }));

  /** Runs a block of the page on installing, with `directory` as npm's global prefix. */
  function follow(cwd: string, name: string): void {
    const script = commandBlock("install.md", name).replace(
      /git\+https:\S+/,
      `git+file://${sources}`,
    );
    run(cwd, "env", `npm_config_prefix=${directory}`, "sh", "-ec", script);
  }

  it("works when it is packed from unbuilt sources and installed without scripts", () => {
    follow(sources, "Install the command (2)");
    assertWorks(join(directory, "lib"), join(directory, "bin/weir"));
  });

  it("works when a project installs it from a Git URL", () => {
    const project = join(directory, "project");
    mkdirSync(project);
    writeFileSync(join(project, "package.json"), "{}");
    run(project, "npm", "install", `git+file://${sources}`);
    assertWorks(project, join(project, "node_modules/.bin/weir"));
  });

  it("works when it is installed globally from a Git URL", () => {
    follow(directory, "Install the command");
    assertWorks(join(directory, "lib"), join(directory, "bin/weir"));
  });

  it("is not built by npm install in a checkout", () => {
    // This runs the scripts of an install, and spares the time to unpack every package.
    const output = run(sources, "npm", "install", "--package-lock-only");
    assert.match(output, /^> weir@\S+ prepare$/m);
    assert.equal(existsSync(join(sources, "dist")), false);
  });
});

/** Commits the working tree's sources to a new repository, and returns its path. */
function commitSources(directory: string): string {
  const sources = join(directory, "sources");
  const inputs = /^(src|dashboard|deploy|scripts|\.gitignore|\.npmrc|.*\.json)$/;
  for (const name of readdirSync(root).filter((each) => inputs.test(each))) {
    cpSync(join(root, name), join(sources, name), { recursive: true });
  }
  run(sources, "git", "init", "--quiet");
  run(sources, "git", "add", ".");
  const author = ["-c", "user.name=test", "-c", "user.email=test@example.com"];
  run(sources, "git", ...author, "commit", "--no-gpg-sign", "--message=sources");
  return sources;
}

/** Checks the chart and the units, the tour, the SDK and the command of the package in `project`. */
function assertWorks(project: string, weir: string): void {
  run(root, "diff", "--recursive", "deploy", join(project, "node_modules/weir/deploy"));
  const tour = run(project, weir, "start", "--tour", "--once", "--ports", "auto");
  assert.match(tour, /all 4 steps passed/);

  run(project, weir, "start", "--detach", "--no-fuse", "--no-gateway", "--ports", "auto");
  try {
    // Neither program is given the configuration: both must find the cluster in ./.weir.
    writeFileSync(join(project, "write.mjs"), program);
    run(project, process.execPath, "write.mjs");
    assert.equal(run(project, weir, "fs", "cat", "/packed"), "from the SDK");
  } finally {
    run(project, weir, "stop");
    run(project, weir, "destroy", "--yes");
  }
}

function run(cwd: string, command: string, ...args: string[]): string {
  // npm 12 refuses Git URLs by default.
  const env = { ...process.env, npm_config_prefer_offline: "true", npm_config_allow_git: "all" };
  return execFileSync(command, args, {
    cwd,
    env,
    encoding: "utf8",
    stdio: "pipe",
    timeout: 900_000,
  });
}
