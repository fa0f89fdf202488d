/** Jobs that read data sets and large inputs in place, on a real cluster with a counting bucket. */
import assert from "node:assert/strict";
import { hash, randomBytes } from "node:crypto";
import { existsSync } from "node:fs";
import { chmod, mkdir, readFile, rm, symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { mountTable } from "../../../src/lib/os/mount-table.ts";
import { layoutPageExtents } from "../../../src/rpc/protocol/types/layouts.ts";
import { minMountedBytes } from "../../../src/worker/jobs/inputs/input-mounts.ts";
import { eventually } from "../../support/eventually.ts";
import { contentOf } from "../../support/servers/synthetic-bucket.ts";
import { configOfUser } from "../../support/users.ts";
import { CountedCluster } from "../reads/counted-cluster.ts";
import { weirIn } from "../support/weir-command.ts";

describe("a job's inputs in place [needs: root] [needs: fuse]", function () {
  this.timeout(300_000);
  const counted = new CountedCluster({ latencyMs: 0, workers: 1 });
  const onMount = (...path: string[]) => join(counted.cluster.directory, "mnt", ...path);
  const jobMounts = () =>
    mountTable().filter(
      ({ type, mountPoint }) =>
        type === "fuse.weir-tree" && mountPoint.startsWith(counted.cluster.directory),
    );
  let outputs = 0;
  const gateOf = (name: string) => join(counted.cluster.directory, `${name}.gate`);
  /** Returns a command that waits for `release`, or for the end of the tests. */
  const waitFor = (name: string) =>
    `echo >> ${gateOf(name)}; while [ -e ${gateOf(name)} -a ! -e ${gateOf(name)}.open ]; do sleep 0.1; done`;
  const reached = (name: string) =>
    eventually("the job waits", () => existsSync(gateOf(name)), 60_000);
  const release = (name: string) => writeFile(`${gateOf(name)}.open`, "");
  const attemptsAt = async (name: string) => (await readFile(gateOf(name))).length;

  /** Starts `weir run` with a shell command that prints its result. */
  async function start(inputs: string[], script: string, { uid = 0, flags = [] as string[] } = {}) {
    const { token } = uid === 0 ? {} : (await configOfUser(counted.cluster, { uid })).security;
    const output = `/out/${outputs++}`;
    const args = [...inputs.flatMap((path) => ["--in", path]), "--out", output, "--stdout"];
    const result = await weirIn({ environment: token ? { WEIR_TOKEN: token } : {} }, [
      ...["run", "--config", counted.cluster.configPath, ...args, ...flags],
      ...["--shell", `set -e; ${script}`],
    ]);
    return { ...result, output };
  }

  async function run(...call: Parameters<typeof start>): Promise<string> {
    const { status, stderr, output } = await start(...call);
    assert.equal(status, 0, stderr);
    assert.deepEqual(jobMounts(), []);
    return readFile(onMount(output), "utf8");
  }

  async function runProgram(args: string): Promise<void> {
    const config = ["--config", counted.cluster.configPath];
    const { status, stderr } = await weirIn({}, ["run", ...config, ...args.split(" ")]);
    assert.equal(status, 0, stderr);
  }

  /** Mounts a new local directory with these files. */
  async function mountLocal(name: string, files: Record<string, string | Buffer>, flag: string) {
    const directory = join(counted.cluster.directory, name);
    for (const [path, content] of Object.entries(files)) {
      await mkdir(join(directory, path, ".."), { recursive: true });
      if (String(content).startsWith("->")) await symlink(content.slice(2), join(directory, path));
      else await writeFile(join(directory, path), content, { mode: 0o755 });
    }
    await counted.command("fs", "mount", `/${name}`, `file://${directory}`, flag);
    return directory;
  }

  before(async () => {
    await mkdir(onMount("out"));
    await chmod(onMount("out"), 0o777);
    await mkdir(onMount("g/deep"), { recursive: true });
    await chmod(onMount("g"), 0o777);
    await writeFile(onMount("g/deep/x.bam"), randomBytes(minMountedBytes));
    await writeFile(onMount("g/deep/x.bam.bai"), "index");
  });

  it("fetches only what it reads, and a million files cost as many log entries as a thousand", async () => {
    const entriesFor = async (files: number) => {
      const name = await counted.attach(
        { files, perDirectory: 1000, fileBytes: 64 },
        "--immutable",
      );
      await counted.command("fs", "persist", "--wait", "/out");
      const script = "ls {in} | wc -l; cat {in}/d0000000/f00000000? | wc -c";
      const work = async () => {
        const printed = await run([`/${name}`], script, { flags: ["--checkpoint", "lazy"] });
        assert.equal(printed, `${files / 1000}\n640\n`);
        return counted.takeCounts();
      };
      const { get, requests, entries } = await counted.costsOf(work);
      assert.deepEqual({ get, requests }, { get: 10, requests: 10 });
      return entries;
    };
    // The first job also creates the directory of the logs.
    await entriesFor(1000);
    // The count includes other clients' entries, which may fall into either run. One that depends on the
    // number of files differs in every pair.
    const measure = async () => [await entriesFor(1000), await entriesFor(1_000_000)];
    let [few, many] = await measure();
    for (let pairs = 1; pairs < 3 && few !== many; pairs++) [few, many] = await measure();
    assert.equal(many, few);
  });

  it("lists each of many entries once, and scans a large object with few requests", async () => {
    const many = await counted.attach(
      { files: 3001, perDirectory: 3001, fileBytes: 1 },
      "--immutable",
    );
    assert.equal(await run([`/${many}`], "ls -f {in}/* | sort | uniq -u | wc -l"), "3003\n");
    const large = await counted.attach(
      { files: 1, perDirectory: 1, fileBytes: 2 ** 26 },
      "--immutable",
    );
    const printed = await run([`/${large}`], "cat {in}/*/* | sha256sum");
    const { get } = await counted.takeCounts();
    assert.ok(get <= 48, `${get} requests`);
    const file = onMount(large, "d0000000/f000000000");
    assert.equal(await run([], `sha256sum < ${file}`), printed);
  });

  it("shows a sandboxed job only the selected files of a data set, and runs a program in one", async () => {
    const files = { "a/1.csv": "1", "a/2.txt": "2", "a/3.csv/x": "3", "a/4.csv": "->2.txt" };
    await mountLocal("set", { ...files, "b/tool": "#!/bin/sh\necho ran" }, "--immutable");
    await counted.command("fs", "update-mount", "/set", "--shared");
    const script =
      'cd "${WEIR_IN_0%/*}/.."; find . -type f -user 15001 | sort; cat a/4.csv a/3.csv/x';
    const printed = await run(["/set/a/*.csv"], script, { uid: 15_001 });
    assert.equal(printed, "./a/1.csv\n./a/3.csv/x\n./a/4.csv\n23");
    await runProgram("--in /set/b/tool --in /set --out /ran --stdout -- {in:0}");
    assert.equal(await readFile(onMount("ran"), "utf8"), "ran\n");
  });

  it("follows a data set's links to directories, and leaves out those that dangle or loop", async () => {
    const links = { latest: "->v2", gone: "->nothing", "v2/d/up": "->..", self: "->self" };
    await mountLocal("linked", { "v2/d/f": "x", ...links }, "--immutable");
    const script =
      "cd {in}; find . -type f | sort; cd latest/d; ls ../../v2/d; basename $(dirname $(pwd -P))";
    assert.equal(await run(["/linked"], script), "./latest/d/f\n./v2/d/f\nf\nlatest\n");
    assert.equal(await run(["/linked/*"], "for each in {in}; do cat $each/d/f; done"), "xx");
  });

  it("is stale once a sync has changed a file of a data set that it reads through a link", async () => {
    const files = {
      "all/1": "old",
      "all/2.csv": "->1",
      "train/1": "->../all/1",
      "plain/1": "same",
    };
    const directory = await mountLocal("farm", files, "--immutable");
    await runProgram("--in /farm/train --out /farmed/directory --stdout -- cat {in}/1");
    await runProgram("--in /farm/all/*.csv --out /farmed/glob --stdout -- cat {in}");
    await runProgram("--in /farm/plain --out /farmed/plain --stdout -- cat {in}/1");
    await writeFile(join(directory, "all/1"), "newer");
    await counted.command("fs", "sync", "/farm");
    for (const [name, stale] of Object.entries({ directory: 1, glob: 1, plain: 0 })) {
      const config = ["--config", counted.cluster.configPath];
      const { stdout, stderr } = await weirIn({}, ["repro", ...config, `/farmed/${name}`]);
      assert.match(stdout, new RegExp(`${stale} jobs? ran`), stderr);
    }
    assert.equal(await readFile(onMount("farmed/directory"), "utf8"), "newer");
  });

  it("reads a generation by its stable path, and is stale only if that path leads to other files", async () => {
    const directory = await mountLocal("kept", { "d/f": "1", "d/g.csv": "2" }, "--immutable");
    const [one, current] = ["1", "current"].map((name) => `/kept/.weir-generations/${name}`);
    const jobs = {
      top: `--in ${one} --out /stable/top --stdout -- cat {in}/d/f`,
      file: `--in ${one}/d/f --out /stable/file --stdout -- cat {in}`,
      glob: `--in ${one}/d/*.csv --out /stable/glob --stdout -- cat {in}`,
      same: `--in ${current}/*/f --out /stable/same --stdout -- cat {in}`,
      current: `--in ${current}/d --out /stable/current --stdout -- cat {in}/f`,
    };
    for (const job of Object.values(jobs)) await runProgram(job);
    await writeFile(join(directory, "d/new.csv"), "3");
    await counted.command("fs", "sync", "/kept");
    for (const name of Object.keys(jobs)) {
      const config = ["--config", counted.cluster.configPath];
      const { stdout, stderr } = await weirIn({}, ["repro", ...config, `/stable/${name}`]);
      assert.match(stdout, name === "current" ? /1 job ran/ : /0 jobs ran/, stderr);
      assert.equal(await readFile(onMount("stable", name), "utf8"), name === "glob" ? "2" : "1");
    }
    const script = 'for each in "$WEIR_IN_0" "$WEIR_IN_1" "$WEIR_IN_2"; do ls $each | wc -l; done';
    assert.equal(await run([`${one}/d`, `${current}/d`, "/kept/d"], script), "2\n3\n3\n");
    assert.equal(await run([one!, current!], "ls {in:0}/d {in:1}/d | grep -c csv"), "3\n");
    assert.match((await start([one!, "/kept"], "true")).stderr, /current" in place of the root/);
    await counted.command("fs", "update-mount", "/kept", "--shared");
    const { status, stderr } = await start([`${one}/d`], "ls {in}", { uid: 15_001 });
    assert.notEqual(status, 0);
    assert.match(stderr, /private|closed|denied/i);
    assert.equal(await run([`${current}/d`], "cat {in}/f", { uid: 15_001 }), "1");
    for (const all of ["/kept/.weir-generations", "/kept/.weir-generations/*/d"])
      assert.match((await start([all], "ls {in}")).stderr, /name one generation/);
  });

  it("keeps a large file beside its index and its output, and archives it as it would a copy", async () => {
    const kinds = "stat -f -c %T {in} | cut -c-4 | grep -c fuse; cat {in:0}.bai; echo > {in:0}.tmp";
    const pair = ["/g/deep/x.bam", "/g/deep/x.bam.bai"];
    assert.equal(await run(pair, kinds, { uid: 15_001 }), "1\nindex");
    const archive = "cd {in:0}; tar c --sort=name . | sha256sum";
    const copy = 'cp -a {in:0} "$HOME/copy"; cd "$HOME/copy"; tar c --sort=name . | sha256sum';
    const [mounted, copied] = (await run(["/g"], `${archive}; ${copy}`)).split("\n");
    assert.equal(mounted, copied);
    await runProgram("--in /g --out /g/size --stdout -- stat -f -c %T {in} {in}/deep/x.bam");
    assert.match(await readFile(onMount("g/size"), "utf8"), /^(?!fuse).*\nfuse/);
  });

  it("lets a program write beside a large file of a directory, and says why it cannot remove one", async () => {
    const script = "cd {in}; echo index > x.bam.fai; cat x.bam.fai; stat -f -c %T x.bam | cut -c-4";
    assert.equal(await run(["/g/deep"], script, { uid: 15_001 }), "index\nfuse\n");
    const { stderr } = await start(["/g/deep"], "rm {in}/x.bam");
    assert.match(stderr, /weir: .*"\/g\/deep\/x.bam".* read-only/);
  });

  it("mounts a directory as a whole if its small files add up", async () => {
    await mkdir(onMount("halves"));
    for (const name of ["a", "b"])
      await writeFile(onMount("halves", name), Buffer.alloc(minMountedBytes / 2));
    assert.match(await run(["/halves"], "stat -f -c %T {in}"), /^fuse/);
  });

  it("tells a job that removes a large input to ask for copies, and then lets it", async () => {
    const [inputs, script] = [["/g/deep/x.bam"], "rm {in} 2>/dev/null; echo removed"];
    assert.match((await start(inputs, script)).stderr, /use --copy-inputs/);
    assert.equal(await run(inputs, script, { flags: ["--copy-inputs"] }), "removed\n");
  });

  it("unmounts an input whose directory the job has replaced with a link", async () => {
    const script = 'd=$(dirname {in}); mv "$d" "$d.moved"; ln -s /proc "$d"; echo moved';
    assert.equal(await run(["/g/deep/x.bam"], script, { uid: 15_001 }), "moved\n");
  });

  for (const [flag, change, message] of [
    ["--read-only", "replaced", /large", and it is at version 2.*Hint: .*weir repro/],
    ["--read-only", "deleted", /large", and it was deleted.*Hint: .*weir repro/],
    ["--immutable", "replaced", /large.*has changed/],
  ] as const) {
    it(`fails a run that ignores the failed read of a ${change} input of a mount with ${flag}, and keeps its files`, async () => {
      const name = `${change}${flag}`;
      const directory = await mountLocal(name, { large: randomBytes(minMountedBytes) }, flag);
      const script = `echo early > notes; ${waitFor(name)}; cat {in} | wc -c`;
      const running = start([`/${name}/large`], script, { flags: ["--name", name] });
      await reached(name);
      await counted.command("fs", "free", `/${name}`);
      if (change === "deleted") await rm(join(directory, "large"));
      else await writeFile(join(directory, "large"), randomBytes(minMountedBytes + 1));
      await release(name);
      const { status, stderr, output } = await running;
      assert.notEqual(status, 0);
      await assert.rejects(readFile(onMount(output)), { code: "ENOENT" });
      assert.deepEqual(jobMounts(), []);
      const saved = `${directory}.saved`;
      assert.match(stderr, /Hint: weir lineage show \S+ --failed --save DIR/);
      await counted.command("lineage", "show", name, "--failed", "--save", saved);
      assert.equal(await readFile(join(saved, "work/notes"), "utf8"), "early\n");
      assert.match(stderr, message);
    });
  }

  for (const flag of ["--read-only", "--immutable"]) {
    it(`waits out an outage of the UFS of a mount with ${flag}`, async () => {
      const name = await counted.attach(
        { files: 1, perDirectory: 1, fileBytes: minMountedBytes },
        flag,
      );
      const running = start([`/${name}`], `${waitFor(name)}; cat {in}/*/* | sha256sum`);
      await reached(name);
      await counted.command("fs", "free", `/${name}`);
      // The outage begins in the middle of the file, and outlasts the retries of the S3 client.
      let requests = 0;
      counted.bucket.gate = () =>
        ++requests > 3 && requests <= 100 ? Promise.reject(new Error("Outage")) : undefined;
      try {
        await release(name);
        const { status, stderr, output } = await running;
        assert.equal(status, 0, stderr);
        assert.ok(requests > 100, `${requests} requests`);
        const expected = sha256sum(contentOf(0, 0, minMountedBytes));
        assert.equal(await readFile(onMount(output), "utf8"), expected);
        assert.equal(await attemptsAt(name), 1);
      } finally {
        counted.bucket.gate = undefined;
      }
    });
  }

  it("reads an input whose layout has several pages", async () => {
    const bytes = randomBytes(minMountedBytes);
    const { config } = counted.cluster;
    const client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
    try {
      // Write-back would join the extents.
      await client.writeFile("/paged", bytes, { writeType: "MUST_CACHE" });
      const file = await client.open("/paged", "r+");
      for (let at = 1; at < bytes.length; at += bytes.length / layoutPageExtents)
        await file.write(at, bytes.subarray(at, at + 3).fill("x"));
      await file.close();
      const { inode } = await client.stat("/paged");
      const { segments } = await client.inodes.layouts.fetch(inode, 0);
      assert.ok(segments.length > layoutPageExtents, `${segments.length} extents`);
    } finally {
      await client.close();
    }
    const script = "tail -c 9000 {in} | sha256sum; sha256sum < {in}; stat -f -c %T {in} | cut -c-4";
    const expected = `${sha256sum(bytes.subarray(-9000))}${sha256sum(bytes)}fuse\n`;
    assert.equal(await run(["/paged"], script), expected);
  });

  it("runs a job again whose worker is killed in the middle of a read", async () => {
    const bytes = randomBytes(minMountedBytes);
    await mountLocal("killed", { large: bytes }, "--read-only");
    const read = `{ head -c 1000000; ${waitFor("killed")}; cat; } < {in} | sha256sum`;
    const running = start(["/killed/large"], read);
    await reached("killed");
    const [worker] = counted.cluster.workers;
    await worker!.kill();
    // The program outlives its worker, ignores the failed read, and exits with 0.
    await release("killed");
    worker!.start();
    await worker!.ready();
    const { status, stderr, output } = await running;
    assert.equal(status, 0, stderr);
    assert.equal(await readFile(onMount(output), "utf8"), sha256sum(bytes));
    assert.equal(await attemptsAt("killed"), 2);
    await eventually("the dead worker's mounts are gone", () => jobMounts().length === 0);
  });
});

function sha256sum(bytes: Uint8Array): string {
  return `${hash("sha256", bytes)}  -\n`;
}
