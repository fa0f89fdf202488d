/** Recorded jobs on a cluster of real processes. */
import assert from "node:assert/strict";
import { mock } from "node:test";
import { randomUUID } from "node:crypto";
import { mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { buffer } from "node:stream/consumers";
import { gunzipSync } from "node:zlib";
import { WeirClient } from "../../../src/client/client.ts";
import { MetadataCache } from "../../../src/client/metadata/cache.ts";
import { connect } from "../../../src/client/sdk.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { LineageJob } from "../../../src/api/schemas/lineage.ts";
import type { LineageId } from "../../../src/lib/ids.ts";
import { eventually } from "../../support/eventually.ts";
import { type ControlledProcess, LocalCluster, withCluster } from "../../support/local-cluster.ts";
import { weir, weirIn, weirJson } from "../support/weir-command.ts";

describe("Recorded jobs", function () {
  this.timeout(60_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-lineage-"));
    cluster = await LocalCluster.start({ directory, masters: 3, workers: 1 });
    const { config } = cluster;
    client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
    await client.writeFile("/in", Buffer.from("b\na\n"), { writeType: "CACHE_THROUGH" });
  });
  after(async () => {
    await client.close();
    await cluster.close();
    await rm(directory, { recursive: true, force: true });
  });

  const contentOf = async (path: string) => {
    const chunks: Uint8Array[] = [];
    for await (const chunk of client.readFile(path)) chunks.push(chunk);
    return Buffer.concat(chunks).toString();
  };
  const record = (inputs: readonly string[], output: string, argv: readonly string[]) =>
    client.lineages.record({
      inputs,
      outputs: [output],
      job: { argv, environment: {}, timeoutMs: 60_000, captureStdout: false },
    });
  const sort = ["sort", "-o", "{out}", "{in}"];

  it("can produce more than the tiers hold, by persisting intermediate outputs", () => {
    const mebibyte = 2 ** 20;
    const small = {
      ...({ directory: join(directory, "small"), masters: 1, workers: 1 } as const),
      quotaBytes: { MEM: 2 * mebibyte, SSD: 6 * mebibyte },
      overrides: { worker: { blockSizeBytes: mebibyte } },
    };
    return withCluster(small, async ({ configPath }) => {
      const sdk = await connect({ configFile: configPath });
      try {
        const content = Buffer.alloc(mebibyte, "weir");
        await sdk.writeFile("/0", content, { writeType: "CACHE_THROUGH" });
        for (let i = 0; i < 12; i++) {
          const job = { argv: ["cp", "{in}", "{out}"] };
          await sdk.recordLineage({ inputs: [`/${i}`], outputs: [`/${i + 1}`], job });
        }
        assert.equal(await sdk.recover("/12"), 12);
        for (const path of ["/12", "/1"]) assert(content.equals(await buffer(sdk.readFile(path))));
      } finally {
        await sdk.close();
      }
    });
  });

  it("keep outputs that cannot be reproduced when their worker dies right after the run", () =>
    withCluster({ directory: join(directory, "random"), masters: 1, workers: 2 }, async (two) => {
      const own = await WeirClient.connect({ config: two.config, logger: silentLogger, name: "t" });
      try {
        const script = 'head -c 99999 /dev/urandom | tee "$WEIR_OUT_0" > "$WEIR_OUT_1/part"';
        const job = {
          argv: ["sh", "-c", script],
          environment: {},
          timeoutMs: 60_000,
          captureStdout: false,
        };
        await own.lineages.record({ inputs: [], outputs: ["/file", "/tree/"], job });
        // The first job runs only because this one needs it.
        await own.lineages.run(
          await own.lineages.record({ inputs: ["/tree/"], outputs: ["/last", "/leaf/"], job }),
        );
        for (const path of ["/file", "/tree/part", "/last", "/leaf/part"]) {
          assert.equal((await own.replicas.locations(path)).segments[0]!.locations.length, 2, path);
        }
        await two.workers[0]!.kill();
        const content = await buffer(own.readFile("/file"));
        assert.equal(content.length, 99_999);
        assert.ok(content.equals(await buffer(own.readFile("/tree/part"))));
      } finally {
        await own.close();
      }
    }));

  it("are recorded and run together from a file, each once", async () => {
    const file = join(directory, "pipeline.yaml");
    await writeFile(
      file,
      `jobs:
  both: { in: [/up, /down], out: /both, run: [cat, "{in}"], stdout: true }
  up: { in: /in, out: /up, run: 'sort "$WEIR_IN_0" > "$WEIR_OUT_0"' }
  down: { in: /in, out: /down, run: [sort, -r, -o, "{out}", "{in}"], deterministic: false }
`,
    );
    const apply = (...more: string[]) =>
      weirJson<{ name: string; id: number; action: string }[]>(
        ...([cluster.configPath, "lineage", "apply", file, ...more] as const),
      );
    const first = await apply("--run");
    assert.deepEqual(
      first.map(({ name, action }) => [name, action]),
      [
        ["up", "recorded"],
        ["down", "recorded"],
        ["both", "recorded"],
      ],
    );
    assert.equal(await contentOf("/both"), "a\nb\nb\na\n");
    // The file could not be recomputed, so its consumer waited until it was persisted.
    assert.equal((await client.stat("/down")).persistence, "persisted");
    const again = await apply();
    assert.deepEqual(
      again,
      first.map((each) => ({ ...each, action: "unchanged" })),
    );
    const found: number[] = [];
    for await (const { id } of client.lineages.all({ job: "down" })) found.push(id);
    assert.deepEqual(found, [first[1]!.id]);
    const refused = async (jobs: string) => {
      await writeFile(file, `jobs:\n${jobs}`);
      return (await weir(cluster.configPath, "lineage", "apply", file)).stderr;
    };
    const fine = "  fine: { out: /fine, run: date > $WEIR_OUT_0 }\n";
    const wrong = "  wrong: { in: [/fine, /nowhere], out: /wrong, run: [cat, '{in}'] }\n";
    assert.match(await refused(fine + wrong), /^Cannot record "wrong": .*nowhere/);
    assert.equal(await client.exists("/fine"), false);
  });

  it("show their output to their owner, but not in logs or the doctor bundle", async () => {
    const print = String.raw`printf 'a "b\\\nprivate-%s' 42`;
    // With status 0 the worker reports the missing output, and otherwise the leader reports.
    for (const status of [0, 3]) {
      const job = [
        "--out",
        "/unwritten",
        "--",
        "sh",
        "-c",
        `${print}; ${print} >&2; exit ${status}`,
      ];
      const { stderr } = await weirIn({}, ["run", "--config", cluster.configPath, ...job]);
      assert.match(stderr, /private-42/);
    }
    const bundle = join(directory, "bundle.tar.gz");
    await weir(cluster.configPath, "doctor", "--bundle", bundle);
    const logs = [...cluster.masters, ...cluster.workers].map((each) => each.log());
    for (const text of [await Promise.all(logs), gunzipSync(await readFile(bundle))].map(String)) {
      assert.ok(text.includes("The job exited with status 3"));
      assert.ok(!text.includes("private-42"));
    }
  });

  it("are run, planned, checkpointed and deleted from the command line", async () => {
    const command = (...args: string[]) => weir(cluster.configPath, ...args);
    const run = (output: string, ...argv: string[]) =>
      weirIn({}, [
        ...["run", "--config", cluster.configPath, "--json", "--in", "/in", "--out", output],
        ...["--", ...argv],
      ]);
    const failed = await run("/sorted", "sh", "-c", "echo so far; echo no >&2; exit 3");
    assert.match(
      failed.stderr,
      /status 3\. Hint: .*; its standard error ended with: no; its standard output ended with: so far/,
    );
    assert.equal(failed.status, 15);
    // The failure leaves nothing that blocks a retry.
    const done = await run("/sorted", ...sort);
    assert.equal(done.status, 0, done.stderr);
    const { id } = JSON.parse(done.stdout) as { id: number };
    assert.equal(await contentOf("/sorted"), "a\nb\n");
    const later = await record(["/sorted"], "/again", sort);
    const planned = await weirJson<{ steps: { id: number }[] }>(
      ...[cluster.configPath, "lineage", "recover", "--dry-run", "/again"],
    );
    assert.deepEqual(
      planned.steps.map((step) => step.id),
      [later],
    );
    const bound = await weirJson<{ longestMs: number; maxMs: number; slots: number }>(
      ...[cluster.configPath, "lineage", "recover", "--dry-run"],
    );
    assert.ok(bound.longestMs <= bound.maxMs && bound.slots > 0, JSON.stringify(bound));
    const refused = await command("lineage", "rm", String(id));
    assert.match(refused.stderr, /other recorded jobs need "\/sorted"/);
    const forgotten = await command("lineage", "rm", String(id), "--cascade");
    assert.equal(forgotten.stdout, `Removed lineage ${id}\n`, forgotten.stderr);
    assert.equal((await client.stat("/sorted")).persistence, "persisted");
    // The output is computed first, from an input whose own job was deleted.
    assert.equal(
      (await command("lineage", "recover", "--persist", "/again")).stdout,
      "1 file persisted\n",
    );
    assert.equal(await contentOf("/again"), "a\nb\n");
    const invalidated = await command("lineage", "invalidate", String(later));
    assert.match(invalidated.stdout, new RegExp(`lineage ${later + 1}\n`), invalidated.stderr);
    assert.equal(await contentOf("/again"), "a\nb\n");
    assert.equal((await client.runs.of(later)).length, 2);
    const [first, second] = [
      await record(["/in"], "/one", sort),
      await record(["/one"], "/two", sort),
    ];
    assert.deepEqual(await client.lineages.delete(first, { cascade: true }), [second, first]);
    assert.equal(await client.exists("/two"), false);
  });

  it("keep an invalidated output readable before the change feed has told the reader", async () => {
    const id = await record(["/in"], "/early", sort);
    await client.lineages.run(id);
    const onChange = mock.method(MetadataCache.prototype, "onChange", () => undefined);
    try {
      assert.equal(await contentOf("/early"), "a\nb\n");
      const other = await weir(cluster.configPath, "lineage", "invalidate", String(id));
      assert.equal(other.status, 0, other.stderr);
      assert.equal(await contentOf("/early"), "a\nb\n");
    } finally {
      onChange.mock.restore();
    }
  });

  it("L2: keep their stdout and stderr", async () => {
    const script = 'seq 100000; echo careful >&2; : > "$0"';
    const id = await record([], "/chatty", ["sh", "-c", script, "{out}"]);
    await client.lineages.run(id);
    const { stdout } = await weir(cluster.configPath, "lineage", "logs", String(id));
    const numbers = Array.from({ length: 100_000 }, (_, i) => `${i + 1}\n`).join("");
    assert(stdout.includes("careful\n") && stdout.replace("careful\n", "") === numbers);
  });

  it("L10: are all listed even if their files were deleted", async () => {
    const ids = [await record(["/in"], "/gone", sort), await record(["/gone"], "/stays", sort)];
    await client.remove("/gone");
    const listed = await weirJson<{ id: number }[]>(cluster.configPath, "lineage", "ls");
    assert.deepEqual(listed.map(({ id }) => id).slice(-2), ids);
  });

  it("can use only the worker's mount point for their files", async () => {
    const job = ["--mount-point", "/usr", "--attempts", "1", "--out", "/never", "true"];
    const { stderr } = await weir(cluster.configPath, "run", ...job);
    assert.match(stderr, /job files at "\/usr": this worker supports only ".*"/);
  });

  it("report progress to waiting readers", async () => {
    const told = join(directory, "told");
    await record([], "/first", ["sh", "-c", `until cp ${told} "$0"; do sleep 0.1; done`, "{out}"]);
    await record(["/first"], "/second", sort);
    const progress = new Set<string>();
    const reader = await connect({
      configFile: cluster.configPath,
      settings: { "client.operationTimeoutMs": 6000 },
      onRecoveryWait: (wait) => progress.add(wait.progress),
    });
    const release = async () => {
      await eventually("he is told", () => progress.has("2 jobs have yet to finish"));
      await writeFile(told, "");
    };
    await Promise.all([buffer(reader.readFile("/second")), release()]).finally(() =>
      reader.close(),
    );
  });

  it("run before a partial write to their output, but not before a full overwrite", async () => {
    await record(["/in"], "/log", sort);
    await client.writeFile("/log", Buffer.from("c\n"), { append: true });
    assert.equal(await contentOf("/log"), "a\nb\nc\n");
    const replaced = await record(["/in"], "/replaced", sort);
    await client.writeFile("/replaced", Buffer.from("mine"));
    assert.equal(await contentOf("/replaced"), "mine");
    assert.deepEqual((await client.lineages.get(replaced)).attempts, []);
  });

  it("are stopped and restarted when they are invalidated", async () => {
    const pids = join(directory, "pids");
    const script = `echo $$ >> ${pids}; [ $(wc -l < ${pids}) = 1 ] && exec sleep 600; cp "$2" "$1"`;
    const id = await record(["/in"], "/slow", ["sh", "-c", script, "sh", "{out}", "{in}"]);
    const running = Promise.allSettled([client.lineages.run(id)]);
    const begun = async () => /^\d+(?=\n)/.exec(await readFile(pids, "utf8"))?.[0];
    const first = await eventually("it runs", begun);
    await client.lineages.invalidate(id);
    await running;
    assert.equal(await contentOf("/slow"), await contentOf("/in"));
    await eventually("the first attempt has ended", () => {
      assert.throws(() => process.kill(Number(first), 0), { code: "ESRCH" });
      return true;
    });
  });

  it("survive a leader failover and run only once, while readers wait for the output", async () => {
    const [runs, go] = [join(directory, "runs"), join(directory, "go")];
    const script = `echo run >> ${runs}; while [ ! -e ${go} ]; do sleep 0.05; done; sort -o "$1" "$2"`;
    await record(["/in"], "/out", ["sh", "-c", script, "sh", "{out}", "{in}"]);
    const reading = contentOf("/out");
    await eventually("the job runs", () => readFile(runs, "utf8"));
    await cluster.masters[client.masters.each.indexOf(client.masters.leader)]!.kill();
    await eventually("another one leads", () => client.exists("/in"));
    await writeFile(go, "");
    assert.equal(await reading, "a\nb\n");
    assert.equal(await readFile(runs, "utf8"), "run\n");
  });

  describe("that are traced [needs: fuse] [needs: root] [needs: programs]", () => {
    let daemon: ControlledProcess;
    const mounted = (path: string) => join(cluster.config.fuse.mountPoint, path);
    const trace = (...args: string[]) =>
      weirIn({ cwd: mounted("/project") }, [
        "run",
        "-c",
        cluster.configPath,
        "--json",
        "--trace",
        ...args,
      ]);
    before(async () => {
      daemon = cluster.process("fuse", "fuse", []);
      daemon.start();
      await daemon.ready();
      await client.mkdir("/project");
    });
    after(() => daemon.stop());

    it("are not recorded if they are not reproducible, but keep their output", async () => {
      const all = () => weirJson(cluster.configPath, "lineage", "ls");
      const before = await all();
      const said = async (script: string) => (await trace("--shell", script)).stderr;
      assert.match(
        await said("date +%s%N > now"),
        /"\/project\/now": a second run produced different content/,
      );
      assert.match(await said("sed -i s/^/at/ now"), /it changed its input "\/project\/now"/);
      // Open read-write without writing, as a database does for a query.
      const asked = await trace("--in", "/in", "--shell", "cat <> ../in");
      assert.match(asked.stderr, /wrote no file/);
      assert.match(await said("cat now"), /wrote no file/);
      assert.match(
        await said("echo no >&2; exit 3"),
        /status 3; its standard error ended with: no/,
      );
      assert.deepEqual(await readdir(mounted("/project")), ["now"]);
      assert.match(await contentOf("/project/now"), /^at\d+\n$/);
      assert.deepEqual(await all(), before);
    });

    /** Records a script in a directory of its own, writes `changes` there, and runs it again. */
    async function rerun(script: string, changes: Record<string, string>) {
      const home = `/rerun-${randomUUID()}`;
      const write = async (files: Record<string, string>) => {
        for (const [name, text] of Object.entries(files)) {
          await client.mkdir(dirname(`${home}/${name}`), { parents: true });
          await client.writeFile(`${home}/${name}`, Buffer.from(text));
        }
      };
      await write({ n: "1\n2\n", "d/1.in": "one\n", "d/3.old": "three\n" });
      const { stdout, stderr } = await trace(
        "--attempts",
        "1",
        "--shell",
        `cd ..${home}; ${script}`,
      );
      assert.equal(stderr, "");
      const recorded = JSON.parse(stdout) as LineageJob & { id: LineageId };
      await write(changes);
      const id = (await client.lineages.invalidate(recorded.id))[0]!;
      await client.lineages.run(id);
      return { id, home };
    }

    it("rerun on new inputs and see current directory listings", async () => {
      const script = "mkdir o; test -e absent; { echo d/*.new; cat d/*.in; } > o/t; mv o/t o/all";
      const { id, home } = await rerun(script, { "d/1.in": "uno\n", "d/a.new": "" });
      assert.equal(await contentOf(`${home}/o/all`), "d/a.new\nuno\n");
      await client.rename(`${home}/d/1.in`, `${home}/moved`);
      await assert.rejects(client.lineages.invalidate(id), /its input ".*" was moved or deleted/);
    });

    it("rerun on new files in a directory that they read completely", async () => {
      const { home } = await rerun("grep -rh one d > o", { "d/e/f": "one\n" });
      assert.equal(await contentOf(`${home}/o`), "one\none\n");
    });

    const longer = { n: "1\n2\n3\n" };
    for (const [what, script, changes, message] of [
      ["makes more files", "split -l1 n", longer, /also made ".*xac"/],
      ["makes fewer files", "split -l1 n", { n: "1\n" }, /did not write ".*xab"/],
      ["finds a new file", "cat d/*.in > o", { "d/2.in": "two" }, /used ".*2.in"/],
      [
        "finds a new directory",
        "grep -rh --exclude=3.old one d > o",
        { "d/e/f": "one" },
        /listed ".*d\/e"/,
      ],
      [
        "ignores a missing file",
        "xargs -I% cat d/%.old < n 2>/dev/null | sort > o",
        { n: "3\n" },
        /looked for ".*3.old"/,
      ],
      ["changes an input", "if grep 3 n > o; then echo >> n; fi", longer, /changed its input/],
    ] as const) {
      it(`fail when a run on new inputs ${what}`, () =>
        assert.rejects(rerun(script, changes), { code: "JobFailed", message }));
    }

    it("include the files that child processes open, and rerun when all workers are lost", async () => {
      const script = `#!/bin/sh -e
mkdir out; cd out
sort ${mounted("/in")} > part; tac part > 'down ü'; mv part up; chmod 600 up
`;
      await client.writeFile("/project/build", Buffer.from(script), { mode: 0o755 });
      const { stdout, stderr } = await trace("./build");
      assert.equal(stderr, "");
      const { id, inputs, outputs } = JSON.parse(stdout) as LineageJob & { id: LineageId };
      assert.deepEqual(
        [inputs, outputs].map((files) => files.map(({ path }) => path)),
        [["/in"], ["/project/out"]],
      );
      assert.equal((await trace("--shell", "cat out/* > all")).stderr, "");
      assert.equal((await client.stat("/project/out/up")).mode, 0o600);
      await client.writeFile("/project/build", Buffer.from("exit 1"));
      await client.setAttributes("/project/build", { mode: 0o644 });
      await cluster.replaceWorkers();
      assert.equal(await contentOf("/project/out/up"), "a\nb\n");
      assert.equal(await readFile(mounted("/project/all"), "utf8"), "b\na\na\nb\n");
      const { attempts } = await client.lineages.get(id);
      assert.equal(attempts.filter(({ exitCode }) => exitCode === 0).length, 2);
    });
  });
});
