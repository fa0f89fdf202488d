import assert from "node:assert/strict";
import { type ChildProcess, execFileSync, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { layoutOf } from "../../../src/lib/config/local-layout.ts";
import { readPidFiles } from "../../../src/lib/os/pid-file.ts";
import { isAlive, type ProcessIdentity } from "../../../src/lib/os/process-identity.ts";
import { mountAt } from "../../../src/lib/os/mount-table.ts";
import { eventually } from "../../support/eventually.ts";
import { withTempDir } from "../../support/temp-dir.ts";

const repository = fileURLToPath(new URL("../../..", import.meta.url));
const main = join(repository, "dist/programs/cli/main.js");
const seconds = 1000;

interface Ended {
  readonly status: number | null;
  readonly output: string;
}

/** A `weir start` in a directory of its own, as a user's shell would run it. */
class Start {
  readonly process: ChildProcess;
  output = "";

  constructor(home: string, ...args: string[]) {
    this.process = spawn(process.execPath, [main, "start", "--ports", "auto", ...args], {
      cwd: home,
      stdio: ["ignore", "pipe", "pipe"],
    });
    for (const stream of [this.process.stdout!, this.process.stderr!]) {
      stream.on("data", (chunk: Buffer) => (this.output += chunk.toString()));
    }
  }

  async up(): Promise<void> {
    await eventually(
      "the cluster to be up",
      () => {
        assert.equal(this.process.exitCode, null, this.output);
        return this.output.includes("Up in");
      },
      60 * seconds,
    );
  }

  async end(signal: NodeJS.Signals): Promise<number | null> {
    if (this.process.exitCode === null && this.process.signalCode === null) {
      this.process.kill(signal);
      await once(this.process, "exit");
    }
    return this.process.exitCode;
  }
}

function weir(home: string, ...args: string[]): Ended {
  const ended = spawnSync(process.execPath, [main, ...args], {
    cwd: home,
    encoding: "utf8",
    env: { ...process.env, WEIR_PROGRESS: args[0] === "stop" ? "1" : "0" },
    timeout: 60 * seconds,
  });
  return { status: ended.status, output: ended.stdout + ended.stderr };
}

/** Runs `use` in a temporary home directory, and always cleans up afterwards. */
async function withHome(use: (home: string, starts: Start[]) => Promise<void>): Promise<void> {
  await withTempDir(async (home) => {
    const starts: Start[] = [];
    try {
      await use(home, starts);
    } finally {
      for (const start of starts) await start.end("SIGTERM");
      // The memory tiers are outside the home directory.
      rmSync(layoutOf(home).memory, { recursive: true, force: true });
    }
  });
}

function assertNothingLeft(home: string, identities: readonly ProcessIdentity[]): void {
  const layout = layoutOf(home);
  assert.deepEqual(identities.filter(isAlive), [], "processes");
  assert.equal(mountAt(layout.mountPoint), undefined, "mount");
  for (const path of [
    layout.state,
    layout.memory,
    layoutOf(home, { ephemeral: true }).memory,
    layout.mountPoint,
  ]) {
    assert.equal(existsSync(path), false, path);
  }
}

/**
 * Asserts that fsck finds no corruption. Lost data and orphaned replicas are normal after kills.
 */
function assertWhole(home: string, ...args: string[]): void {
  const { output } = weir(home, "fsck", "--json", ...args);
  const { findings } = JSON.parse(output) as { findings: { check: string }[] };
  assert.deepEqual(
    findings.filter(({ check }) => check !== "lost" && check !== "orphan"),
    [],
  );
}

function processesOf(home: string): ProcessIdentity[] {
  return readPidFiles(layoutOf(home).run).map(({ identity }) => identity);
}

before(function () {
  this.timeout(120 * seconds);
  execFileSync("sh", ["scripts/build.sh", "programs"], { cwd: repository });
});

describe("weir start", function () {
  this.timeout(120 * seconds);

  it("keeps its state private, and is insecure only while --insecure is given", () =>
    withHome(async (home, starts) => {
      const layout = layoutOf(home);
      const problemsWith = async (...args: string[]) => {
        const start = new Start(home, "--no-fuse", ...args);
        starts.push(start);
        await start.up();
        for (const path of [layout.state, layout.memory, join(layout.logs, "master-1.log")]) {
          assert.equal(statSync(path).mode & 0o077, 0, path);
        }
        const { output } = weir(home, "status", "--json");
        assert.equal(await start.end("SIGTERM"), 0, start.output);
        return (JSON.parse(output) as { problems: { kind: string }[] }).problems.map(
          ({ kind }) => kind,
        );
      };
      assert.deepEqual(await problemsWith("--insecure"), ["insecure"]);
      assert.deepEqual(await problemsWith(), []);
      writeFileSync(join(home, "weir.yaml"), "security: { insecure: true }");
      assert.match(weir(home, "start", "--no-fuse", "--ports", "auto").output, /pass --insecure/);
    }));

  it("serves, rejects a second start, survives process crashes, and cleans up if ephemeral", () =>
    withHome(async (home, starts) => {
      const start = new Start(home, "--no-fuse", "--ephemeral");
      starts.push(start);
      await start.up();
      // supervisor, three masters, two workers, gateway
      assert.equal(processesOf(home).length, 7);
      const status = JSON.parse(weir(home, "status", "--json").output) as {
        leader: string;
        workers: { state: string }[];
      };
      assert.match(status.leader, /^master-[123]$/);
      assert.deepEqual(
        status.workers.map(({ state }) => state),
        ["live", "live"],
      );
      assertRefusesSecond(home);
      await killSome(home);
      makeAgainWhatWasLost(home);
      assertWhole(home, "--from", "master-1");

      const processes = processesOf(home);
      assert.equal(weir(home, "stop").status, 0);
      assert.equal(await start.end("SIGTERM"), 0);
      assertNothingLeft(home, processes);
    }));

  it("keeps all files through Ctrl-C, a reboot and temporary starts, until a confirmed destroy", () =>
    withHome(async (home, starts) => {
      const setTiers = (disk: string, more = "") => {
        const tiers = `[{ medium: MEM, quotaBytes: 8e6 }, { medium: SSD, quotaBytes: 9e7, directories: [${home}/${disk}] }]`;
        writeFileSync(join(home, "weir.yaml"), `worker: { tiers: ${tiers}, ${more} }`);
      };
      const start = async (...args: string[]) => {
        starts.push(new Start(home, "--no-fuse", ...args));
        await starts.at(-1)!.up();
        return starts.at(-1)!;
      };
      const refusal = () => weir(home, "start", "--no-fuse", "--ports", "auto").output;
      writeFileSync(join(home, "text"), "kept\n");
      setTiers("disk");
      const first = await start();
      assert.match(weir(home, "status").output, /of 8.00 MB.* of 90.0 MB/);
      assert.equal(
        weir(home, "fs", "put", "--write-type", "MUST_CACHE", "text", "/text").status,
        0,
      );
      assert.match(weir(home, "destroy", "--yes").output, /Stop it first/);
      // As in `weir start | tee`, where Ctrl-C ends both.
      first.process.stdout!.destroy();
      assert.equal(await first.end("SIGINT"), 0);
      rmSync(layoutOf(home).memory, { recursive: true });

      assert.match(weir(home, "destroy").output, /not confirmed/);
      const temporary = await start("--ephemeral");
      assert.equal(weir(home, "fs", "stat", "/text").status, 2);
      await temporary.end("SIGINT");
      setTiers("other");
      assert.match(refusal(), /Cannot stop using ".*disk\/worker-1"/);
      setTiers("disk", "blockSizeBytes: 65536");
      assert.match(refusal(), /Cannot change "worker.blockSizeBytes"/);

      setTiers("disk");
      await start("--tour");
      assert.equal(weir(home, "fs", "persist", "/text").status, 0);
      assert.match(weir(home, "stop").output, /^Stopped/);
      setTiers("other");
      await start();
      assert.equal(weir(home, "fs", "cat", "/text").output, "kept\n");
      assert.equal((JSON.parse(weir(home, "workers", "ls", "--json").output) as []).length, 2);
      const processes = processesOf(home);
      assert.equal(weir(home, "stop").status, 0);
      assert.equal(weir(home, "destroy", "--yes").status, 0);
      assertNothingLeft(home, processes);
      assert.deepEqual(readdirSync(join(home, "other")), []);
    }));

  it("refuses to start without its masters, restores a backup, and replaces a lost master", () =>
    withHome(async (home, starts) => {
      const first = new Start(home, "--no-fuse");
      starts.push(first);
      await first.up();
      assert.equal(weir(home, "fs", "mkdir", "/before").status, 0);
      assert.equal(weir(home, "backup", "create", "b").status, 0);
      assert.equal(weir(home, "fs", "mkdir", "/after").status, 0);
      await first.end("SIGINT");

      const refused = weir(home, "backup", "restore", "b", "--name", "master-1");
      assert.equal(refused.status, 3);
      const { state } = layoutOf(home);
      assert.match(
        refused.output,
        new RegExp(`weir stop, then move ${state}/master-1 and .* away`),
      );
      for (const name of ["master-1", "master-2", "master-3"]) {
        rmSync(join(state, name), { recursive: true });
      }
      const lost = weir(home, "start", "--no-fuse", "--ports", "auto");
      assert.equal(lost.status, 2);
      assert.match(lost.output, /the data of all its masters is gone.*weir backup restore/);
      // The stop persisted it, and a restored cluster would find it in the UFS.
      rmSync(join(state, "root", "after"), { recursive: true });
      const restored = weir(home, "backup", "restore", "b", "--name", "master-2");
      assert.equal(restored.status, 0, restored.output);
      assert.match(restored.output, /weir start\n/);

      const second = new Start(home, "--no-fuse");
      starts.push(second);
      await second.up();
      assert.equal(weir(home, "fs", "stat", "/before").status, 0);
      assert.equal(weir(home, "fs", "stat", "/after").status, 2);
      const { members } = JSON.parse(weir(home, "cluster", "members", "--json").output) as {
        members: unknown[];
      };
      assert.equal(members.length, 3);
      await eventually(
        "three voters",
        () => !/learner/.test(weir(home, "cluster", "members").output),
      );
      await second.end("SIGINT");

      // A start that is killed just after initializing leaves no record.
      const { record } = layoutOf(home);
      const clusterId = readFileSync(record, "utf8");
      rmSync(record);
      const third = new Start(home, "--no-fuse");
      starts.push(third);
      await third.up();
      assert.equal(readFileSync(record, "utf8"), clusterId);
      await third.end("SIGINT");

      rmSync(join(state, "master-1"), { recursive: true });
      const fourth = new Start(home, "--no-fuse");
      starts.push(fourth);
      await fourth.up();
      assert.equal(weir(home, "fs", "stat", "/before").status, 0);
      await fourth.end("SIGINT");
    }));

  it("reports a busy port with its process and a hint, and starts nothing", () =>
    withHome(async (home) => {
      // The default ports may or may not be free here. Occupy the one that is checked first.
      const holder = spawn(process.execPath, [
        "-e",
        'require("net").createServer().on("error", () => console.log("taken")).listen(19998, "127.0.0.1", () => console.log("taken"))',
      ]);
      try {
        await once(holder.stdout, "data");
        const ended = weir(home, "start", "--no-fuse", "--ports", "default");
        assert.equal(ended.status, 69);
        assert.match(
          ended.output,
          /^Cannot start master-1: port 19998 is taken.*Hint: .*--ports auto\n$/,
        );
        assertNothingLeft(home, []);
      } finally {
        holder.kill("SIGKILL");
      }
    }));

  it("leaves a whole cluster after the tour, without the mount of the tour's server", () =>
    withHome(async (home, starts) => {
      const start = new Start(home, "--no-fuse", "--tour");
      starts.push(start);
      await eventually("the tour", () => start.output.includes("stays up"), 100 * seconds);
      assert.match(start.output, /all 4 steps passed/);
      assert.equal(processesOf(home).length, 7);
      assert.equal(weir(home, "fs", "stat", "/tour/slow").status, 2);
      const advice = [...start.output.matchAll(/^ +npx weir (.*?) {2}/gm)];
      assert.equal(advice.length, 4);
      for (const [, command] of advice) {
        const { status, output } = weir(home, ...command!.split(" "));
        assert.equal(status, 0, output);
      }
    }));

  it("runs the tour without a mount, lists the skipped steps, and cleans up", () =>
    withHome(async (home, starts) => {
      const start = new Start(home, "--no-fuse", "--tour", "--once");
      starts.push(start);
      const [status] = (await once(start.process, "exit")) as [number];
      assert.equal(status, 0, start.output);
      for (const number of [1, 2, 3, 4, 5]) {
        assert.match(start.output, new RegExp(`^ ${String(number)} ✓ `, "m"));
      }
      assert.match(start.output, /left out: the mount/);
      assertNothingLeft(home, []);
    }));
});

describe("weir start with a mount [needs: fuse]", function () {
  this.timeout(180 * seconds);

  it("runs all steps of the tour successfully and cleans up", () =>
    withHome(async (home, starts) => {
      const start = new Start(home, "--tour", "--once");
      starts.push(start);
      const [status] = (await once(start.process, "exit")) as [number];
      assert.equal(status, 0, start.output);
      assert.match(start.output, /first read: .*, \d+\.\d MB from the store/);
      assert.match(start.output, /second read: .*, 0 B from the store/);
      assert.match(start.output, /all 4 steps passed/);
      assertNothingLeft(home, []);
    }));

  it("A2: cleans up after kill -9 of everything: processes, the dead mount, files in memory", () =>
    withHome(async (home, starts) => {
      const layout = layoutOf(home);
      const first = new Start(home, "--ephemeral");
      starts.push(first);
      await first.up();
      mkdirSync(join(layout.mountPoint, "a"));
      const before = processesOf(home);
      await first.end("SIGKILL");
      // Also kill the mount daemon and one worker. The other processes become orphans.
      for (const { name, identity } of readPidFiles(layout.run)) {
        if (name === "fuse" || name === "worker-1") process.kill(identity.pid, "SIGKILL");
      }
      assert.notEqual(mountAt(layout.mountPoint), undefined);

      const second = new Start(home, "--ephemeral");
      starts.push(second);
      await second.up();
      assert.match(second.output, /left by an earlier start: removed the dead mount/);
      assert.deepEqual(before.filter(isAlive), []);
      assert.deepEqual(readdirSync(layout.mountPoint), []);
      const processes = processesOf(home);
      assert.equal(await second.end("SIGTERM"), 0);
      assertNothingLeft(home, processes);
    }));

  it("mounts again when the mount's supervisor is killed [needs: root]", () =>
    withHome(async (home, starts) => {
      const layout = layoutOf(home);
      const start = new Start(home);
      starts.push(start);
      await start.up();
      writeFileSync(join(layout.mountPoint, "text"), "hello\n");
      const { identity } = readPidFiles(layout.run).find(({ name }) => name === "fuse")!;
      process.kill(identity.pid, "SIGKILL");
      await eventually("the mount to serve again", () => {
        const now = readPidFiles(layout.run).find(({ name }) => name === "fuse");
        if (now === undefined || now.identity.pid === identity.pid) return false;
        return readFileSync(join(layout.mountPoint, "text"), "utf8") === "hello\n";
      });
      assertWhole(home);
    }));

  it("persists open files at weir stop, and lists those that could not be persisted", () =>
    withHome(async (home, starts) => {
      const { mountPoint, root, memory } = layoutOf(home);
      const ufs = join(home, "ufs");
      starts.push(new Start(home));
      await starts[0]!.up();
      mkdirSync(ufs);
      assert.equal(weir(home, "fs", "mount", "/d", `file://${ufs}`).status, 0);
      mkdirSync(join(mountPoint, "d", "new"));
      await eventually("the directory", () => existsSync(join(ufs, "new")));
      renameSync(ufs, `${ufs}.away`);
      writeFileSync(ufs, "");
      writeFileSync(join(mountPoint, "d", "new", "late"), "late");
      writeFileSync(join(mountPoint, "old"), "old");
      assert.equal(weir(home, "fs", "persist", "--wait", "/old").status, 0);
      const script =
        'for (const f of ["open", "old"]) fs.writeSync(fs.openSync("mnt/" + f, "w"), "open"); console.log(); process.stdin.resume()';
      const writer = spawn(process.execPath, ["-e", script], { cwd: home });
      await once(writer.stdout, "data");
      const stopped = weir(home, "stop", "--timeout", "3s");
      writer.kill();
      assert.equal(stopped.status, 0, stopped.output);
      assert.match(stopped.output, /Persisting: /);
      assert.match(stopped.output, /\/\.old\.partial-\d+: an interrupted overwrite/);
      assert.match(stopped.output, /Not persisted: 1 file, 4 B \(\/d\/new\/late\)/);
      assert.equal(readFileSync(join(root, "open"), "utf8"), "open");

      for (const path of [memory, ufs]) rmSync(path, { recursive: true });
      renameSync(`${ufs}.away`, ufs);
      starts.push(new Start(home));
      await starts[1]!.up();
      assert.match(weir(home, "stop").output, /^Conflict at .*\nStopped/);
      assert.equal(readFileSync(join(ufs, "new", "late"), "utf8"), "late");
    }));

  it("does not hide existing files at the mount point", () =>
    withHome(async (home) => {
      mkdirSync(join(home, "mnt"));
      writeFileSync(join(home, "mnt", "precious"), "");
      const ended = weir(home, "start", "--ports", "auto");
      assert.equal(ended.status, 6);
      assert.match(ended.output, /^Cannot mount at ".*mnt": the directory is not empty\. Hint: /);
      assert.deepEqual(readdirSync(home), ["mnt"]);
    }));
});

function assertRefusesSecond(home: string): void {
  const second = weir(home, "start", "--ports", "auto", "--no-fuse");
  assert.equal(second.status, 75);
  assert.match(
    second.output,
    /^Cannot start: Weir is running here already \(process \d+\)\. Hint: .*weir stop\n$/,
  );
}

/** Kills one process of each kind, and checks that each restarts and no data is lost. */
async function killSome(home: string): Promise<void> {
  writeFileSync(join(home, "text"), "hello\n");
  assert.equal(weir(home, "fs", "put", "text", "/text").status, 0);
  for (const name of ["worker-1", "master-1"]) {
    const { pid } = readPidFiles(layoutOf(home).run).find((each) => each.name === name)!.identity;
    process.kill(pid, "SIGKILL");
    await eventually(`${name} to run again`, () =>
      readPidFiles(layoutOf(home).run).some(
        (each) => each.name === name && each.identity.pid !== pid,
      ),
    );
  }
  await eventually(
    "all to serve again",
    () => {
      const status = JSON.parse(weir(home, "status", "--json").output) as {
        masters: { role: string }[];
        workers: { state: string }[];
      };
      return (
        status.masters.every(({ role }) => role === "leader" || role === "follower") &&
        status.workers.filter(({ state }) => state === "live").length >= 2
      );
    },
    30 * seconds,
  );
  assert.equal(weir(home, "fs", "cat", "/text").output, "hello\n");
}

/** Kills an output's only holder and wipes its memory tier. A read must wait for recomputation. */
function makeAgainWhatWasLost(home: string): void {
  writeFileSync(join(home, "text"), "b\na\n");
  assert.equal(weir(home, "fs", "put", "text", "/in").status, 0);
  assert.equal(weir(home, "fs", "persist", "--wait", "/in").status, 0);
  const job = ["--checkpoint", "lazy", "--", "sort", "-o", "{out}", "{in}"];
  const recorded = weir(home, "run", "--record-only", "--in", "/in", "--out", "/out", ...job);
  assert.equal(recorded.status, 0, recorded.output);
  assert.equal(weir(home, "run", "--job", "1").status, 0);
  const { memory, run } = layoutOf(home, { ephemeral: true });
  const holders = readdirSync(memory).filter((name) => {
    // A small output shares a pack with other files.
    const files = readdirSync(join(memory, name), { recursive: true, withFileTypes: true });
    return files.some(
      (file) => file.isFile() && readFileSync(join(file.parentPath, file.name)).includes("a\nb\n"),
    );
  });
  assert.equal(holders.length, 1);
  const holder = holders[0]!;
  const { pid } = readPidFiles(run).find((each) => each.name === holder)!.identity;
  process.kill(pid, "SIGKILL");
  rmSync(join(memory, holder), { recursive: true, force: true });
  assert.deepEqual(weir(home, "fs", "cat", "/out"), { status: 0, output: "a\nb\n" });
  const shown = JSON.parse(weir(home, "lineage", "show", "--json", "1").output) as {
    attempts: unknown[];
  };
  assert.equal(shown.attempts.length, 2);
}
