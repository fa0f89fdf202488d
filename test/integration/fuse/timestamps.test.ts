/** Checks through real mounts that timestamps change only with an operation. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { weirJson } from "../support/weir-command.ts";

/** Each script runs in a new directory. `see` prints the timestamps that must then stay. */
const scripts = {
  create: "echo x >f; see . f",
  "open-file": "exec 3>f; echo x >&3; see . f",
  "large-file": "head -c 600000 /dev/zero >f; see . f",
  // One process does it all, because a child would close its copies of the descriptors.
  "closes-out-of-order": `node -e '
    const files = ["a", "b", "c"].map((name) => fs.openSync(name, "w"));
    for (const file of files) fs.writeSync(file, "x");
    const { atimeNs, mtimeNs, ctimeNs } = fs.statSync(".", { bigint: true });
    console.log(".", ...[atimeNs, mtimeNs, ctimeNs].map((ns) => String(ns).replace(/.{9}$/, ".$&")));
    for (const file of files.reverse()) fs.closeSync(file);'`,
  append: "echo x >f; sync f; exec 3>>f; echo y >&3; see . f",
  overwrite: "echo x >f; sync f; echo y >f; see . f",
  mkdir: "mkdir d d/e; see . d d/e",
  rmdir: "mkdir d; rmdir d; see .",
  unlink: "echo x >f; rm f; see .",
  rename: "mkdir d; echo x >f; mv f d/g; see . d d/g",
  replace: "echo x >f; echo y >g; mv f g; see . g",
  attributes: "mkdir d; echo x >f; chmod 700 d f; touch -c d; see d f",
  links: "echo x >f; ln f g; ln -s f s; see . f s",
  read: "echo x >f; sync f; dd if=f of=/dev/null iflag=direct; ls >/dev/null; see . f",
  "utimes-after-read": "echo x >f; sync f; dd if=f of=/dev/null iflag=direct; touch -d @5 f; see f",
};

describe("timestamps seen through a mount [needs: fuse]", function () {
  this.timeout(180_000);
  const options = ["defaults", "defer_commits"];
  const mounts: ControlledProcess[] = [];
  const seen = new Map<string, string>();
  let directory: string;
  let cluster: LocalCluster;

  async function sh(script: string): Promise<string> {
    const prelude = `export FORMAT='%n %.9X %.9Y %.9Z'; see() { stat -c "$FORMAT" "$@"; }`;
    const argv = ["-ec", `${prelude}; ${script}`];
    return (await promisify(execFile)("sh", argv, { cwd: directory })).stdout;
  }

  async function mount(option: string): Promise<ControlledProcess> {
    const flags = ["--mount", join(directory, option), "-o", option];
    const process = cluster.process(option, "fuse", flags);
    mounts.push(process);
    process.start();
    await process.ready(60_000);
    return process;
  }

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-times-"));
    cluster = await LocalCluster.start({ directory, masters: 1, startTimeoutMs: 60_000 });
    for (const option of options) {
      const process = await mount(option);
      for (const [name, script] of Object.entries(scripts)) {
        const path = `${option}/${name}`;
        seen.set(path, await sh(`cd ${option}; mkdir -p ${path}; cd ${path}; ${script}`));
      }
      // Stopping commits all deferred changes and access times.
      await process.stop();
    }
    await mount("noleases");
  });
  after(async () => {
    for (const each of mounts) await each.stop();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  async function assertUnchanged(): Promise<void> {
    const now = new Map<string, string>();
    for (const [path, lines] of seen) {
      const names = lines.replaceAll(/ .*\n/g, " ");
      now.set(path, await sh(`cd noleases/${path}; see --cached=never ${names}`));
    }
    assert.deepEqual(Object.fromEntries(now), Object.fromEntries(seen));
  }

  it("are the same on another mount after their commit", assertUnchanged);

  it("are the same after write-back and metadata sync", async () => {
    const client = await WeirClient.connect({
      config: cluster.config,
      logger: silentLogger,
      name: "test",
    });
    const isIdle = async () => (await client.writeback.count()) === 0;
    await eventually("write-back", isIdle, 120_000).finally(() => client.close());
    await weirJson(cluster.configPath, "fs", "sync", "--recursive", "/");
    await assertUnchanged();
  });
});
