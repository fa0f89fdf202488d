/** Tests when files are written back and revalidated, through both FUSE transports. */
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text as readText } from "node:stream/consumers";
import { promisify } from "node:util";
import { WeirClient } from "../../../src/client/client.ts";
import type { SessionTicket } from "../../../src/client/session/session.ts";
import { mountedAt } from "../../../src/fuse/mount-point.ts";
import { unmount } from "../../../src/lib/os/unmount.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { newFile } from "../../support/new-files.ts";
import { weir } from "../support/weir-command.ts";

const transports = ["kernel", "native"] as const;

describe("write-back timing and revalidation [needs: fuse]", function () {
  this.timeout(120_000);
  let directory: string;
  let cluster: LocalCluster;
  let mounts: ControlledProcess[] = [];
  let client: WeirClient;
  let testCount = 0;

  const connect = (onSession: (ticket: SessionTicket) => unknown = () => undefined) =>
    WeirClient.connect({ config: cluster.config, logger: silentLogger, name: "test", onSession });
  /** Each test has a directory that was created in the UFS, with the file `f` in it. */
  const inWeir = (name = "") => join(`/${testCount}`, name);
  const inUfs = (name = "") => join(directory, "root", inWeir(name));
  const read = (name: string) => readText(client.readFile(inWeir(name)));

  /** Returns the files of the UFS once nothing is queued. */
  async function stored(): Promise<Record<string, string>> {
    await eventually("write-back", async () => (await client.writeback.count()) === 0 || undefined);
    const files: Record<string, string> = {};
    for (const name of await fs.readdir(inUfs())) {
      if (name.startsWith(".weir-tmp-")) continue;
      files[name.replace(/-\d+$/, "")] = await fs.readFile(inUfs(name), "utf8").catch(() => "?");
    }
    return files;
  }
  /** Polls the UFS, for content written on RELEASE, which arrives after close(2) returns. */
  const untilStored = (name: string, text: string) =>
    eventually(`"${text}" in ${name}`, async () => (await stored())[name] === text || undefined);

  const checkAlways = () => client.policies.set(inWeir(), { syncIntervalMs: 0 });

  before(async () => {
    directory = await fs.mkdtemp(join(tmpdir(), "weir-timing-"));
    const overrides = { master: { writebackDelayMs: 600_000 } };
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1, overrides });
    mounts = transports.map((transport) =>
      cluster.process(`fuse-${transport}`, "fuse", [], {
        WEIR_FUSE_TRANSPORT: transport,
        WEIR_FUSE_MOUNT_POINT: join(directory, transport),
      }),
    );
    for (const mount of mounts) mount.start();
    for (const mount of mounts) await mount.ready(60_000);
    client = await connect();
  });
  beforeEach(async () => {
    testCount++;
    await fs.mkdir(inUfs());
    await fs.writeFile(inUfs("f"), "old");
    await client.sync(inWeir());
  });
  after(async () => {
    await client?.close();
    for (const mount of mounts) await mount.stop();
    for (const path of transports.map((each) => join(directory, each))) {
      if ((await mountedAt(path)) !== undefined) await unmount(path, { lazy: true });
    }
    await cluster?.close();
    await fs.rm(directory, { recursive: true, force: true });
  });

  for (const [place, transport] of transports.entries()) {
    describe(transport, () => {
      const mounted = (name = "") => join(directory, transport, inWeir(name));
      const run = (script: string) =>
        promisify(execFile)("bash", ["-ec", script], { cwd: mounted() });

      /** Runs a script, and calls `check` at its `pause` command. */
      async function pausing(
        script: string,
        check: (ranMs: number) => Promise<void>,
      ): Promise<void> {
        const text = `exec 9>&1; pause() { echo >&9; read || :; }; ${script}`;
        const startedMs = performance.now();
        const shell = spawn("bash", ["-ec", text], { cwd: mounted() });
        const exited = once(shell, "exit");
        await once(shell.stdout, "data");
        await check(performance.now() - startedMs).finally(() => shell.stdin.end());
        assert.deepEqual(await exited, [0, null]);
      }
      /** Like `pausing`, but waits out the longest stall that can have delayed a name's timeout. */
      const renaming = (script: string, rename: () => Promise<void>) =>
        pausing(script, (ranMs) => rename().then(() => sleep(ranMs)));
      const holdsOld = async () => assert.deepEqual(await stored(), { f: "old" });

      it("stores nothing at the FLUSH of dup2, and stores empty files at the last close", async () => {
        await pausing("pause >f 2>g", holdsOld);
        await untilStored("f", "");
        await untilStored("g", "");
      });

      it("gives an empty file a new mtime at O_TRUNC", async () => {
        await fs.writeFile(inUfs("stamp"), "");
        await fs.utimes(inUfs("stamp"), 5, 5);
        await client.sync(inWeir());
        await run(": >stamp");
        await stored();
        for (const path of [mounted("stamp"), inUfs("stamp")]) {
          assert.notEqual((await fs.stat(path)).mtimeMs, 5000, path);
        }
      });

      it("keeps the old object while children close the descriptor", async () => {
        await pausing("{ env printf a; pause; env printf b; } >f", async () => {
          assert.equal(await read("f"), "a");
          await holdsOld();
        });
        await untilStored("f", "ab");
      });

      it("replaces the object at fsync after ftruncate", async () => {
        const file = await fs.open(mounted("f"), "r+");
        await file.truncate(0);
        await file.write("new");
        await holdsOld();
        await file.sync();
        assert.deepEqual(await stored(), { f: "new" });
        await file.close();
      });

      it("follows rename, link and chmod during an overwrite", async () => {
        await pausing(
          "{ printf a; mv f g; ln g h; chmod 600 g; pause; printf b; } >f",
          async () => {
            assert.deepEqual(await stored(), { g: "old" });
          },
        );
        await untilStored("g", "ab");
        assert.deepEqual(await stored(), { g: "ab", h: "ab" });
      });

      it("keeps the target of a rename until the open source is closed", async () => {
        await pausing("{ mv tmp f; env printf a; pause; printf b; } >tmp", holdsOld);
        await untilStored("f", "ab");
        assert.deepEqual(await stored(), { f: "ab" });
      });

      it("replaces the target of a rename by a source that is synced and still open", async () => {
        const file = await fs.open(mounted("tmp"), "w");
        await file.write("new");
        await file.sync();
        await fs.rename(mounted("tmp"), mounted("f"));
        assert.deepEqual(await stored(), { f: "new" });
        await file.close();
      });

      it("has a write-through overwrite in the UFS when close returns", async () => {
        await client.writeFile(inWeir("f2"), Buffer.from("old"), { writeType: "CACHE_THROUGH" });
        // Only the kernel transport can tell a child's close from the last one.
        const [early, late] = transport === "kernel" ? ["a", "b"] : ["", "ab"];
        await pausing(`{ env printf '${early}'; pause; printf ${late}; } >f2`, async () => {
          assert.equal((await stored())["f2"], "old");
        });
        assert.equal(await fs.readFile(inUfs("f2"), "utf8"), "ab");
      });

      it("restores the old content after a failed write", async () => {
        await client.policies.set(inWeir(), { quota: { bytes: 1000, inodes: undefined } });
        await assert.rejects(run("{ env printf a; head -c 5000 /dev/zero; } >f"));
        await holdsOld();
        assert.equal(await fs.readFile(mounted("f"), "utf8"), "old");
        await run("printf +new >>f");
        assert.deepEqual(await stored(), { f: "old+new" });
      });

      it("sees outside changes before it appends", async () => {
        await run("printf x >gone; cat f; ! test -e added");
        await stored();
        await fs.rm(inUfs("gone"));
        for (const name of ["f", "added"]) await fs.writeFile(inUfs(name), "theirs");
        await run("for name in f added gone; do printf +mine >>$name; done");
        assert.deepEqual(await stored(), { f: "theirs+mine", added: "theirs+mine", gone: "+mine" });
      });

      it("sees an outside name before it creates one, with a sync interval of 0", async () => {
        await checkAlways();
        const makers = {
          file: (path: string) => fs.writeFile(path, "mine", { flag: "wx" }),
          directory: (path: string) => fs.mkdir(path),
          link: (path: string) => fs.link(mounted("f"), path),
          symlink: (path: string) => fs.symlink("f", path),
        };
        for (const [name, make] of Object.entries(makers)) {
          await fs.writeFile(inUfs(name), "theirs");
          await assert.rejects(make(mounted(name)), { code: "EEXIST" });
        }
        await fs.mkdir(inUfs("outside"));
        await run("mkdir -p outside");
      });

      it("sees an outside file before it overwrites a part of it", async () => {
        await fs.writeFile(inUfs("added"), "theirs");
        await run("printf TH 1<>added");
        await untilStored("added", "THeirs");
      });

      it("overwrites the name, not the partial file, after waiting for a writer that dies", async () => {
        const tickets: SessionTicket[] = [];
        const writer = await connect((ticket) => tickets.push(ticket));
        const file = await writer.open(inWeir("f"), "r+");
        await file.truncate(0);
        await file.write(0, Buffer.from("part"));
        await file.flush();
        await file.write(4, Buffer.from("lost"));
        // The session ends when the writer is about to answer the recall of its lease.
        const call = writer.masters.call.bind(writer.masters);
        writer.masters.call = async (method, request, options) => {
          if (JSON.stringify(request).includes('"kind":"commit"'))
            await client.endSession({ session: tickets[0]!.session, clientName: "test" });
          return call(method, request, options);
        };
        await run("printf new >f").finally(() => writer.close());
        await untilStored("f", "new");
        assert.deepEqual(await stored(), { f: "new", ".f.partial": "part" });
      });

      const writes = ["printf new >f", "printf new >>f", "printf new 1<>f"];
      for (const write of [...writes, `perl -e 'truncate "f", 0 or die'; printf new >>f`]) {
        it(`does not follow a cached name to a renamed file: ${write}`, async () => {
          await pausing(`test -e f; pause; ${write}`, async () => {
            await client.rename(inWeir("f"), inWeir("backup"));
            await client.writeFile(inWeir("f"), []);
          });
          assert.equal(await read("backup"), "old");
          await untilStored("f", "new");
        });
      }

      for (const [what, change] of Object.entries({
        overwrite: "printf new >out/f",
        remove: "rm out/f; printf new >out/f",
        "recursively remove": "rm -r out; mkdir out; printf new >out/f",
        replace: "printf new >g; mv g out/f",
        "enter it and remove": "cd out; rm *; printf new >f",
      })) {
        // Repeated use makes the mount take leases.
        for (const uses of [1, 100]) {
          const script = `for i in {1..${uses}}; do test -d out; done; pause; ${change}`;
          const purpose = `to ${what} a file (${uses} earlier lookups)`;

          it(`does not follow a cached name into a renamed directory ${purpose}`, async () => {
            await client.mkdir(inWeir("out"));
            await client.rename(inWeir("f"), inWeir("out/f"));
            await renaming(script, async () => {
              await client.rename(inWeir("out"), inWeir("backup"));
              await client.mkdir(inWeir("out"));
              await client.writeFile(inWeir("out/f"), []);
            });
            assert.deepEqual([await read("backup/f"), await read("out/f")], ["old", "new"]);
          });

          it(`does not follow a cached name of a replaced symbolic link ${purpose}`, async () => {
            await run("mkdir v1 v2; mv f v1; touch v2/f; ln -s v1 out; ln -s v2 next; sync .");
            await renaming(script, async () => {
              await client.rename(inWeir("next"), inWeir("out"));
            });
            assert.deepEqual([await read("v1/f"), await read("out/f")], ["old", "new"]);
          });
        }
      }

      it("notices the rename of a directory whose parent it has leased", async () => {
        await client.mkdir(inWeir("out"));
        await client.rename(inWeir("f"), inWeir("out/f"));
        await pausing("ls -l . >/dev/null; pause; rm -r out", async () => {
          await client.rename(inWeir("out"), inWeir("backup"));
          await client.mkdir(inWeir("out"));
        });
        assert.equal(await read("backup/f"), "old");
      });

      it("does not follow a cached name after a retry that left the mount", async () => {
        await client.writeFile(inWeir("g"), []);
        await run("ln -s /dev/null null");
        await pausing("test -e f -a -e g; pause; printf x >g || :; printf new >f", async () => {
          await client.rename(inWeir("null"), inWeir("g"));
          await client.rename(inWeir("f"), inWeir("backup"));
          await client.writeFile(inWeir("f"), []);
        });
        assert.equal(await read("backup"), "old");
      });

      it("removes a tree that it has just renamed", async () => {
        await run(
          "mkdir -p a/b; touch a/x a/b/x a/b/y; mv a c; mv c/b/y c/y; rm -r c; ! test -e c",
        );
      });

      it("does not follow a cached name to a partial file", async () => {
        const writer = await connect();
        const file = await writer.open(inWeir("f"), "r+");
        await file.truncate(0);
        await file.write(0, Buffer.from("part"));
        await file.flush();
        await pausing("test -e f; pause; printf new >f", async () => {
          await writer.close();
          await eventually("the rollback", async () => (await read("f")) === "old");
        });
        await untilStored("f", "new");
        assert.deepEqual(await stored(), { f: "new", ".f.partial": "part" });
      });

      it("writes to a file that it has just renamed, by name and by descriptor", async () => {
        await run("exec 3<f; mv f g; printf 1 >>g; printf 2 >>/proc/self/fd/3");
        await untilStored("g", "old12");
      });

      it("keeps both versions when the mount stops during an overwrite", async () => {
        await pausing("exec 3>f; printf part >&3; pause", async () => {
          await mounts[place]!.stop();
        });
        assert.deepEqual(await stored(), { f: "old", ".f.partial": "part" });
        assert.equal(await read("f"), "old");
      });
    });
  }

  it("restores the old content when the source of writeFile fails", async () => {
    function* failing() {
      yield Buffer.from("part");
      throw new Error("source failed");
    }
    await assert.rejects(client.writeFile(inWeir("f"), failing()), /source failed/);
    assert.equal(await read("f"), "old");
    assert.deepEqual(await stored(), { f: "old" });
  });

  it("refuses to persist an unfinished overwrite, and keeps both versions when its session ends", async () => {
    const writer = await connect();
    const file = await writer.open(inWeir("f"), "r+");
    await file.truncate(0);
    await file.write(0, Buffer.from("part"));
    // Recalls the lease.
    await client.writeFile(inWeir("f"), Buffer.from("+other"), { append: true });
    await client.rename(inWeir("f"), inWeir("g"));
    await client.setAttributes(inWeir("g"), { mode: 0o600 });
    await assert.rejects(client.replicas.persist(inWeir(), { wait: true }), { code: "Busy" });
    assert.deepEqual(await stored(), { g: "old" });
    await writer.close();
    assert.deepEqual(await stored(), { g: "old", ".g.partial": "part+other" });
    await client.writeFile(inWeir("g"), Buffer.from("+new"), { append: true });
    assert.deepEqual(await stored(), { g: "old+new", ".g.partial": "part+other" });
  });

  it("fails the writes of an overwrite whose session has expired", async () => {
    const tickets: SessionTicket[] = [];
    const writer = await connect((ticket) => tickets.push(ticket));
    const file = await writer.open(inWeir("f"), "r+");
    await file.truncate(0);
    await file.flush();
    await client.endSession({ session: tickets[0]!.session, clientName: "test" });
    await assert.rejects(file.write(0, Buffer.from("X")), { code: "SessionExpired" });
    await assert.rejects(file.close(), { code: "SessionExpired" });
    await writer.close();
    assert.equal(await read("f"), "old");
    assert.deepEqual(await stored(), { f: "old" });
  });

  it("holds a burst of appends back until persist or unmount", async () => {
    const ufs = join(directory, "other");
    await fs.mkdir(ufs);
    await client.mounts.add("/other", `file://${ufs}`);
    const append = () => client.writeFile("/other/log", Buffer.from("x"), { append: true });
    const size = async () => (await fs.stat(join(ufs, "log"))).size;
    await append();
    await eventually("the first upload", () => size().catch(() => undefined));
    for (let i = 0; i < 20; i++) await append();
    assert.equal(await size(), 1);
    await client.replicas.persist("/other/log");
    await eventually("the second upload", async () => (await size()) === 21 || undefined);
    await append();
    await client.mounts.remove("/other");
    assert.equal(await size(), 22);
  });

  it("trusts a fresh listing for new names, and keeps both sides of a collision", async () => {
    const names = ["exclusive", "truncated", "renamed"];
    for (const name of names) await fs.writeFile(inUfs(name), "theirs");
    await fs.writeFile(join(directory, "kernel", inWeir("exclusive")), "old", { flag: "wx" });
    await client.writeFile(inWeir("truncated"), Buffer.from("old"));
    await client.rename(inWeir("f"), inWeir("renamed"), { noReplace: true });
    for (const name of names) {
      await untilStored(`.${name}.conflict`, "old");
      assert.equal((await stored())[name], "theirs");
    }
  });

  it("revalidates a rename target after the sync interval", async () => {
    await checkAlways();
    const parent = (await client.stat(inWeir())).inode;
    await fs.writeFile(inUfs("g"), "theirs");
    const renamed = client.inodes.rename(
      { parent, name: "f" },
      { parent, name: "g" },
      { noReplace: true },
    );
    await assert.rejects(renamed, { code: "AlreadyExists" });
  });

  /** Makes the client's next command of this kind time out. */
  function failNext(kind: string, { isApplied }: { readonly isApplied: boolean }): void {
    const { masters } = client;
    const call = masters.call.bind(masters);
    masters.call = async (method, request, options) => {
      if (method.name !== "mutate" || !JSON.stringify(request).includes(`"kind":"${kind}"`))
        return call(method, request, options);
      Reflect.deleteProperty(masters, "call");
      if (isApplied) await call(method, request, options);
      throw new WeirError("DeadlineExceeded", "No response", { outcome: "unknown" });
    };
  }

  for (const kind of ["create", "createFile"]) {
    it(`finishes a file whose ${kind} timed out, so that it can replace another`, async () => {
      const file = await newFile(client, (await client.stat(inWeir())).inode, "g");
      failNext(kind, { isApplied: true });
      await assert.rejects(
        kind === "create"
          ? client.writeFile(inWeir("g"), [])
          : client.inodes.commits.commitOpen(file),
        { code: "DeadlineExceeded" },
      );
      const isFinished = async () =>
        (await client.stat(inWeir("g"))).draft === undefined || undefined;
      await eventually("the draft to end", isFinished);
      await client.rename(inWeir("g"), inWeir("f"));
      assert.deepEqual(await stored(), { f: "" });
    });
  }

  it("stores a file that is reopened and renamed right after its create timed out", async () => {
    failNext("create", { isApplied: true });
    await assert.rejects(client.writeFile(inWeir("g"), []), { code: "DeadlineExceeded" });
    const handle = await client.open(inWeir("g"), "r+");
    await client.rename(inWeir("g"), inWeir("f"));
    await handle.write(0, Buffer.from("new"));
    await handle.close();
    assert.deepEqual(await stored(), { f: "new" });
  });

  it("keeps an append that follows a failed overwrite whose rollback timed out", async () => {
    function* failing() {
      yield Buffer.from("half");
      throw new Error("The source failed");
    }
    failNext("endDraft", { isApplied: false });
    await assert.rejects(client.writeFile(inWeir("f"), failing()), /The source failed/);
    await client.writeFile(inWeir("f"), Buffer.from("er"), { append: true });
    assert.deepEqual(await stored(), { f: "older" });
  });

  for (const isApplied of [true, false]) {
    describe(`after an overwrite's truncation times out (applied: ${isApplied})`, () => {
      beforeEach(async () => {
        failNext("truncate", { isApplied });
        const writing = client.writeFile(inWeir("f"), Buffer.from("failed"));
        await assert.rejects(writing, { code: "DeadlineExceeded" });
      });

      it("restores the previous content while the client stays connected", async () => {
        await eventually("the old content", async () => (await read("f")) === "old" || undefined);
        assert.deepEqual(await stored(), { f: "old" });
      });

      it("appends to the previous content", async () => {
        await client.writeFile(inWeir("f"), Buffer.from("er"), { append: true });
        assert.deepEqual(await stored(), { f: "older" });
      });

      it("lets the next overwrite succeed", async () => {
        await client.writeFile(inWeir("f"), Buffer.from("new"));
        assert.deepEqual(await stored(), { f: "new" });
      });
    });
  }

  it("reverts a lost overwrite to the version in the UFS", async () => {
    await client.writeFile(inWeir("f"), Buffer.from("stored"));
    await stored();
    // The second change of a burst is held back.
    await client.writeFile(inWeir("f"), Buffer.from("lost"));
    await cluster.replaceWorkers();
    assert.equal((await weir(cluster.configPath, "writeback", "revert", inWeir("f"))).status, 0);
    assert.equal(await read("f"), "stored");
    const conflicts = await client.writeback.conflicts();
    await client.remove(conflicts.find(({ path }) => path.startsWith(inWeir(".f.partial-")))!.path);
    assert.deepEqual(await stored(), { f: "stored" });
  });

  describe("without a worker", () => {
    it("still creates names", async () => {
      await cluster.workers[0]!.kill();
      for (let i = 0; i < 30; i++) await client.mkdir(inWeir(`d${i}`));
    });
  });
});
