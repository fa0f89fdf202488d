/** Presses Tab in real interactive shells, and checks the arguments that `weir` then receives. */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { shellWord } from "../../../src/lib/shell-word.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster, programOf } from "../../support/local-cluster.ts";
import { weirJson } from "../support/weir-command.ts";

const hostile = "/dir/h $(touch pwned) `touch pwned`;'\"*\\!x:{a,b}=é";
/** The keys typed after `weir `, and the last argument that results. */
const cases = [
  ["fs checks\t", "checksum"],
  ["fs put --write-t\tMU\t", "MUST_CACHE"],
  ["fs cat /d\th\t", hostile],
  ["fs cat /dir/a\\ b:\t", "/dir/a b:$c"],
  ['fs cat "/dir/a \t', "/dir/a b:$c"],
  ["run --in=/dir/p\t", "--in=/dir/plain"],
  ["fs cat /dir/n\t", "/dir/n"],
  ["fs put loc\t", "local file"],
] as const;
const record = "printf '%s\\n'";
const shells = {
  bash: ["bash --norc", `weir() { ${record} "$@" >new; mv new args; }`],
  zsh: ["zsh -f", `autoload compinit; compinit -uD; weir() { ${record} "$@" >new; mv new args; }`],
  fish: [
    "fish -N",
    `set fish_autosuggestion_enabled 0; function weir; ${record} $argv >new; mv new args; end`,
  ],
} as const;

describe("shell completion [needs: programs]", function () {
  this.timeout(180_000);
  let home: string;
  let cluster: LocalCluster;

  before(async () => {
    home = mkdtempSync(join(tmpdir(), "weir-completion-"));
    cluster = await LocalCluster.start({ directory: home, masters: 1, workers: 1 });
    await weirJson(cluster.configPath, "fs", "mkdir", "/dir");
    const names = [hostile, "/dir/a b:$c", "/dir/plain", "/dir/n\ntouch pwned\u001b[2J"];
    await weirJson(cluster.configPath, "fs", "touch", ...names);
    const program = [process.execPath, ...programOf("cli")].map(shellWord).join(" ");
    const script = `#!/bin/sh\ncd ${shellWord(process.cwd())}\nexec ${program} "$@"\n`;
    writeFileSync(join(home, "weir"), script, { mode: 0o755 });
    writeFileSync(join(home, "local file"), "");
  });

  after(async () => {
    await cluster.close();
    rmSync(home, { recursive: true });
  });

  for (const [name, [command, setUp]] of Object.entries(shells)) {
    it(`completes commands, options and hostile names in ${name}`, async () => {
      const env = {
        PATH: `${home}:${process.env["PATH"]}`,
        HOME: home,
        TERM: "dumb",
        LANG: "C.UTF-8",
        WEIR_CONFIG: cluster.configPath,
      };
      const shell = spawn("script", ["-qc", command, "/dev/null"], { cwd: home, env });
      const exited = once(shell, "exit");
      let screen = "";
      shell.stdout.on("data", (chunk: Buffer) => (screen += chunk.toString()));
      const args = join(home, "args");
      const type = async (keys: string) => {
        rmSync(args, { force: true });
        shell.stdin.write(`${keys}\n`);
        await eventually(keys, () => existsSync(args) || assert.fail(screen), 30_000);
        return readFileSync(args, "utf8").split("\n").at(-2);
      };
      try {
        await type(`${setUp}; command weir completion ${name} >rc; source ./rc; weir`);
        for (const [keys, expected] of cases) assert.equal(await type(`weir ${keys}`), expected);
        assert.equal(existsSync(join(home, "pwned")), false);
      } finally {
        shell.kill("SIGKILL");
        await exited;
      }
    });
  }
});
