/** Jobs whose output paths are occupied, and links in outputs, on a cluster of real processes. */
import assert from "node:assert/strict";
import {
  chmod,
  mkdir,
  mkdtemp,
  readdir,
  readFile,
  readlink,
  rm,
  stat,
  writeFile,
} from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { text } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import type { JobDefinition } from "../../../src/client/lineage/incremental-runs/definition.ts";
import type { Config } from "../../../src/lib/config/config.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { shellJob } from "../../support/shell-job.ts";
import { configOfUser } from "../../support/users.ts";

describe("the output paths of a job [needs: root]", function () {
  this.timeout(90_000);
  let cluster: LocalCluster;
  let admin: WeirClient, ann: WeirClient;

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-existing-"));
    await chmod(directory, 0o755);
    const overrides = { master: { workerTimeoutMs: 4000 } };
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1, overrides });
    const connect = (config: Config) =>
      WeirClient.connect({ config, logger: silentLogger, name: "test" });
    admin = await connect(cluster.config);
    ann = await connect(await configOfUser(cluster, { uid: 15_001 }));
    await admin.setAttributes("/", { mode: 0o777 });
  });
  after(async () => {
    await Promise.all([admin, ann].map((client) => client.close()));
    await cluster.close();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  const ufs = (path: string) => join(cluster.directory, "root", path);
  const read = (path: string) => text(admin.readFile(path));
  const write = (path: string, content: string) =>
    admin.writeFile(path, Buffer.from(content), { writeType: "CACHE_THROUGH" });
  const job = (output: string, script: string, more: Partial<JobDefinition> = {}) => {
    const command = output.endsWith("/") ? `cd {out}; ${script}` : `(${script}) > {out}`;
    return {
      inputs: [],
      outputs: [output],
      job: shellJob(command, { captureStdout: false }),
      ...more,
    };
  };
  const untilStored = (path: string, content: string) =>
    eventually(
      `${path} to be stored`,
      async () => (await readFile(ufs(path), "utf8").catch(() => "")) === content,
    );

  /** Write-back removes its temporary file only after the new content has appeared. */
  const untilListed = (path: string, names: string[]) =>
    eventually(
      `${path} to contain only ${names.join(", ")}`,
      async () => (await readdir(ufs(path))).sort().join("/") === names.join("/"),
    );

  it("adopt an identical file, and keep its mode", async () => {
    await write("/same", "1\n");
    await admin.setAttributes("/same", { mode: 0o600 });
    const { id } = await admin.jobs.run(job("/same", "echo 1"));
    const { lineageId, mode } = await admin.stat("/same");
    assert.deepEqual([lineageId, mode & 0o777], [id, 0o600]);
    assert.equal((await admin.jobs.run(job("/same", "echo 1"))).action, "unchanged");
    await eventually("the adopted file to be overwritten", async () => {
      return (await admin.stat("/same")).persistence === "persisted";
    });
    assert.deepEqual([await read("/same"), await readFile(ufs("/same"), "utf8")], ["1\n", "1\n"]);
  });

  it("keep a file that differs, or whose job fails, and replace it with force", async () => {
    await write("/mine", "1\n");
    await assert.rejects(
      admin.jobs.run(job("/mine", "echo 2")),
      /"\/mine" exists .* differs.*--force/,
    );
    await assert.rejects(admin.jobs.run(job("/mine", "exit 3", { force: true })), /status 3/);
    assert.equal(await read("/mine"), "1\n");
    await admin.jobs.run(job("/mine", "echo 2", { force: true }));
    await untilStored("/mine", "2\n");
  });

  for (const force of [false, true]) {
    it(`keep a file that changes after the job was recorded (force: ${force})`, async () => {
      const path = `/late-${force}`;
      await write(path, "1\n");
      const { id } = await admin.jobs.submit(job(path, "echo 1", { force }));
      await write(path, "2\n");
      await assert.rejects(admin.lineages.run(id), /has changed since the job was recorded/);
      assert.equal(await read(path), "2\n");
    });
  }

  it("adopt a directory of the UFS only if the job reproduces all of it", async () => {
    await admin.mkdir("/by-hand");
    await write("/by-hand/first", "");
    for (const path of ["/by-hand/out/a", "/by-hand/out/sub/b"]) {
      await mkdir(dirname(ufs(path)), { recursive: true });
      await writeFile(ufs(path), "1\n", { mode: 0o600 });
    }
    await eventually("the files to appear", async () => {
      await admin.sync("/by-hand");
      return admin.exists("/by-hand/out/sub/b");
    });
    const run = (script: string, force = false) =>
      admin.jobs.run(job("/by-hand/out/", `echo 1 > a; mkdir sub; ${script}`, { force }));
    await assert.rejects(run("true"), /"\/by-hand\/out\/sub\/b" was not produced/);
    await assert.rejects(run("echo 2 > sub/b"), /differs/);
    await run("echo 1 > sub/b; echo 1 > c");
    assert.equal((await admin.stat("/by-hand/out/sub/b")).mode & 0o777, 0o600);
    await untilStored("/by-hand/out/c", "1\n");
    await eventually("the adopted file to be overwritten", async () => {
      return (await admin.stat("/by-hand/out/sub/b")).persistence === "persisted";
    });
    await untilListed("/by-hand/out/sub", ["b"]);
    await write("/by-hand/out/notes", "mine");
    await assert.rejects(run("echo 2 > d"), /"\/by-hand\/out\/notes" was not produced/);
    await run("echo 2 > d", true);
    await untilStored("/by-hand/out/d", "2\n");
    await untilStored("/by-hand/out/a", "1\n");
    await eventually("the other files to be removed", async () => {
      const names = await readdir(ufs("/by-hand/out"));
      return (
        names
          .filter((name) => name !== "sub")
          .sort()
          .join() === "a,d"
      );
    });
  });

  const untilPersisted = (path: string) =>
    eventually(
      `${path} to be persisted`,
      async () => (await admin.stat(path)).persistence === "persisted",
    );

  it("overwrite a tree in place, and keep the old content for links and other jobs", async () => {
    await admin.mkdir("/used");
    for (const name of ["input", "linked"]) await write(`/used/${name}`, "1\n");
    await admin.link("/used/linked", "/link");
    await admin.symlink("input", "/used/last");
    await untilStored("/link", "1\n");
    const { id } = await admin.jobs.run(job("/copy", "cat {in}", { inputs: ["/used/input"] }));
    const reader = await admin.open("/used/input");
    const before = await stat(ufs("/used"));
    const script = "echo 2 > input; echo 2 > linked; ln -s linked last";
    await admin.jobs.run(job("/used/", script, { force: true }));
    for (const name of ["input", "linked"]) await untilPersisted(`/used/${name}`);
    assert.equal((await stat(ufs("/used"))).ino, before.ino);
    await untilListed("/used", ["input", "last", "linked"]);
    assert.equal(await readlink(ufs("/used/last")), "linked");
    await cluster.replaceWorkers();
    assert.equal(Buffer.from(await reader.read(0, 2)).toString(), "1\n");
    await reader.close();
    const contents = await Promise.all(["/link", "/copy", "/used/input"].map(read));
    assert.deepEqual(contents, ["1\n", "1\n", "2\n"]);
    await admin.lineages.delete(id, { cascade: true });
  });

  it("send the files that force removes to the trash", async () => {
    for (const path of ["/safe", "/safe/out"]) await ann.mkdir(path);
    await ann.policies.set("/safe", { trashSeconds: 3600 });
    // In the second round, the directory is the job's own output.
    for (const round of ["1", "2"]) {
      await ann.mkdir("/safe/out/notes");
      await ann.writeFile("/safe/out/notes/n", Buffer.from(round), { writeType: "CACHE_THROUGH" });
      await ann.jobs.run(job("/safe/out/", `echo ${round} > a`, { force: true }));
      await untilStored("/safe/out/a", `${round}\n`);
      await untilListed("/safe/out", ["a"]);
      await ann.trash.restore("/safe/out/notes", { to: `/safe/${round}` });
      await untilStored(`/safe/${round}/n`, round);
    }
  });

  it("never replace an input, or what the job's owner may not remove", async () => {
    await write("/input", "1\n");
    const inPlace = job("/input", "echo 2", { inputs: ["/input"], force: true });
    await assert.rejects(admin.jobs.run(inPlace), /would replace an input/);
    await assert.rejects(ann.jobs.run(job("/input", "echo 2", { force: true })), {
      code: "PermissionDenied",
    });
    await ann.mkdir("/anns");
    await admin.mkdir("/anns/roots");
    await write("/anns/roots/a", "1\n");
    await assert.rejects(
      ann.jobs.run(job("/anns/", "echo 1 > b", { force: true })),
      /may not remove everything/,
    );
    assert.equal(await read("/anns/roots/a"), "1\n");
  });

  it("hold relative links, which are recovered, read by other jobs and persisted", async () => {
    const save = (n: number) => job("/model/", `echo ${n} > ${n}.ckpt; ln -s ${n}.ckpt last.ckpt`);
    await ann.jobs.run(save(1));
    await cluster.replaceWorkers();
    await ann.jobs.run(job("/best", "cat {in}/last.ckpt", { inputs: ["/model"] }));
    assert.equal(await read("/best"), "1\n");
    await ann.jobs.run(save(2));
    assert.equal(await read("/model/last.ckpt"), "2\n");
    await ann.lineages.checkpoint("/model");
    await untilStored("/model/last.ckpt", "2\n");
    assert.equal(await readlink(ufs("/model/last.ckpt")), "2.ckpt");
    await assert.rejects(ann.jobs.run(job("/leak/", "ln -s ../mine x")), /stays inside/);
    assert.equal(await admin.exists("/leak"), false);
  });

  describe("link to declared files", () => {
    const inputs = ["/raw/in"];
    before(async () => {
      await ann.mkdir("/raw/in", { parents: true });
      for (const name of ["in/a.csv", "in/b.txt", "other"])
        await ann.writeFile(`/raw/${name}`, Buffer.from(name));
    });

    it("through recovery, other jobs and reuse", async () => {
      const script = "mkdir d; ln -s ../raw/in/a.csv a; ln -s {in}/b.txt d/b; ln -s {in} all";
      const choose = job("/chosen/", `${script}; echo own > own`, { inputs });
      await ann.jobs.run(choose);
      await cluster.replaceWorkers();
      await ann.jobs.run(
        job("/used-links", "cd {in}; cat own a d/b all/a.csv", { inputs: ["/chosen"] }),
      );
      assert.equal(await read("/used-links"), "own\nin/a.csvin/b.txtin/a.csv");
      await ann.jobs.run(job("/chosen/", "true", { inputs }));
      const { id } = await ann.jobs.run(choose);
      assert.notEqual((await ann.lineages.get(id)).history?.source, undefined);
      await ann.lineages.checkpoint("/chosen");
      await untilStored("/chosen/d/b", "in/b.txt");
      assert.equal(await readlink(ufs("/chosen/d/b")), "../../raw/in/b.txt");
    });

    it("as a file, which becomes a copy", async () => {
      const link = shellJob("ln -s {in}/a.csv {out:0}; ln -s {out:0} {out:1}/last", {
        captureStdout: false,
      });
      await ann.jobs.run({ inputs, outputs: ["/best.csv", "/pointers/"], job: link });
      await ann.writeFile("/raw/in/a.csv", Buffer.from("edited"));
      assert.equal(await read("/pointers/last"), "in/a.csv");
    });

    it("but not to other files, or to an input that the job has changed", async () => {
      for (const [input, script, reason] of [
        ["/raw/in", "ln -s ../raw/other x", /declared input/],
        ["/raw/in", "ln -s ../../raw/in x", /declared input/],
        ["/raw/in", "echo 1 > {in}/index; ln -s {in}/index x", /declared input/],
        ["/raw/in/*.csv", "ln -s ../raw/in x", /declared input/],
        ["/raw/in/a.csv", "echo 1 >> {in}; ln -s {in} x", /has changed only its own copy/],
      ] as const)
        await assert.rejects(ann.jobs.run(job("/bad/", script, { inputs: [input] })), reason);
      await ann.jobs.run(
        job("/matched/", "ln -s ../raw/in/a.csv x", { inputs: ["/raw/in/*.csv"] }),
      );
    });

    it("but not if a link in their own path would misdirect that", async () => {
      await ann.mkdir("/runs/7", { parents: true });
      await ann.symlink("runs/7", "/latest");
      await assert.rejects(
        ann.jobs.run(job("/latest/out/", "ln -s {in}/a.csv x", { inputs })),
        /would miss its target/,
      );
    });
  });

  it("are listed for a sandboxed job, which has a short TMPDIR", async () => {
    const script =
      'cat "$WEIR_JOB_FILES"; echo > "$TMPDIR/x"; echo "$TMPDIR" > /dev/stderr; [ "$TMPDIR" = /.tmp ]';
    await ann.jobs.run(job("/listed", `set -e; ${script}`, { inputs: ["/input"] }));
    const files = JSON.parse(await read("/listed")) as Record<string, { path: string }[]>;
    assert.deepEqual(
      Object.values(files).map(([each]) => each!.path),
      ["/input", "/listed"],
    );
  });
});
