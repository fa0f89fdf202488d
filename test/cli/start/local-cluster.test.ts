import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { createServer } from "node:net";
import { join } from "node:path";
import { SupervisedChild } from "../../../src/cli/start/child.ts";
import { layoutOf } from "../../../src/lib/config/local-layout.ts";
import { clearLeftovers, wipeState } from "../../../src/cli/start/leftovers.ts";
import { LocalCluster } from "../../../src/cli/start/local-cluster.ts";
import {
  localConfig,
  localConfigText,
  startingUser,
  masterEnvironment,
  sizesFor,
  type Sizes,
  workerEnvironment,
  workerTiers,
} from "../../../src/cli/start/local-config.ts";
import { lockHolder, takeLock } from "../../../src/lib/os/pid-lock.ts";
import { readPidFiles, writePidFile } from "../../../src/lib/os/pid-file.ts";
import { autoPorts, requireFree, defaultClusterPorts } from "../../../src/cli/start/ports.ts";
import { requireFuse, requireSpace } from "../../../src/cli/start/preflight.ts";
import {
  identify,
  isAlive,
  parseStat,
  signalProcess,
} from "../../../src/lib/os/process-identity.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { eventually } from "../../support/eventually.ts";
import { withTempDir } from "../../support/temp-dir.ts";

const gibibyte = 1024 ** 3;
const mebibyte = 1024 ** 2;
const space = { memoryBytes: 8 * gibibyte, diskBytes: 80 * gibibyte };
const sizes = sizesFor(space);

describe("the configuration of a local cluster", () => {
  const layout = layoutOf("/home/somebody/data 100%");
  const configOf = (of: Sizes) =>
    localConfig(layout, localConfigText(layout, defaultClusterPorts, of));

  it("is accepted by the schema, with three masters on their ports", () => {
    const config = localConfig(layout, localConfigText(layout, defaultClusterPorts, sizes));
    assert.deepEqual(
      config.masters.map(({ name, host, rpcPort, raftPort }) => [name, host, rpcPort, raftPort]),
      [
        ["master-1", "127.0.0.1", 19998, 19200],
        ["master-2", "127.0.0.1", 19996, 19201],
        ["master-3", "127.0.0.1", 19994, 19202],
      ],
    );
    assert.equal(config.master.rootUri, "file:///home/somebody/data 100%25/.weir/root");
    assert.equal(config.fuse.mountPoint, "/home/somebody/data 100%/mnt");
  });

  it("gives each process its own directories", () => {
    const text = localConfigText(layout, defaultClusterPorts, sizes);
    const file = { path: "weir.yaml", text };
    const directories = ["worker-1", "worker-2"].flatMap((name) => {
      const environment = workerEnvironment(layout, name, configOf(sizes));
      const { worker } = loadConfig({ file, environment });
      return [worker.scratchDir, ...worker.tiers.flatMap((tier) => tier.directories)];
    });
    const dataDirs = ["master-1", "master-2", "master-3"].map(
      (name) => loadConfig({ file, environment: masterEnvironment(layout, name) }).master.dataDir,
    );
    assert.equal(new Set([...directories, ...dataDirs]).size, 9);
  });

  it("uses at most half of the free tmpfs space, and none if little is free", () => {
    const small = sizesFor({ ...space, memoryBytes: 200 * mebibyte });
    assert.deepEqual(workerTiers(configOf(small), "worker-1")[0], {
      medium: "MEM",
      directories: [join(layout.memory, "worker-1")],
      quotaBytes: 50 * mebibyte,
    });
    const none = workerTiers(configOf(sizesFor({ ...space, memoryBytes: 0 })), "worker-1");
    assert.deepEqual(
      none.map(({ medium }) => medium),
      ["SSD"],
    );
  });

  it("has a power-of-two block size for any amount of free space", () => {
    for (const memoryBytes of [0, 1, 64 * mebibyte, 200 * mebibyte, 3e9, 8 * gibibyte]) {
      const { blockSizeBytes } = sizesFor({ ...space, memoryBytes });
      assert.ok(Number.isInteger(Math.log2(blockSizeBytes)), String(blockSizeBytes));
      assert.ok(blockSizeBytes >= mebibyte && blockSizeBytes <= 64 * mebibyte);
    }
  });
});

describe("the identity of a process", () => {
  it("is parsed even if the command name contains spaces and parentheses", () => {
    const fields = ["S", ...Array.from({ length: 18 }, () => "0"), "4242", "0"].join(" ");
    assert.equal(parseStat(7, `7 (a) b (c)) ${fields}`, "boot")?.startTicks, 4242);
    assert.equal(parseStat(7, `7 (x) ${fields.replace("S", "Z")}`, "boot"), undefined);
  });

  it("does not match a recycled pid: such a process is never signalled", () => {
    const own = identify(process.pid)!;
    assert.equal(isAlive(own), true);
    const recycled = { ...own, startTicks: own.startTicks - 1 };
    assert.equal(isAlive(recycled), false);
    assert.equal(signalProcess(recycled, "SIGKILL"), false);
    assert.equal(isAlive({ ...own, bootId: "another boot" }), false);
  });
});

describe("the lock of a local cluster", () => {
  it("rejects a second start, naming the lock owner and giving a hint", () =>
    withTempDir((directory) => {
      const path = join(directory, "run", "supervisor.pid");
      const lock = takeLock(path);
      assert.equal(lockHolder(path)?.pid, process.pid);
      assert.throws(
        () => takeLock(path),
        new RegExp(`running here already \\(process ${String(process.pid)}\\).*weir stop`),
      );
      lock.release();
      takeLock(path).release();
      assert.deepEqual(readdirSync(join(directory, "run")), []);
      return Promise.resolve();
    }));

  it("is taken over from a killed supervisor, even if the lock file is truncated", () =>
    withTempDir((directory) => {
      const path = join(directory, "supervisor.pid");
      for (const left of [
        JSON.stringify({ ...identify(process.pid)!, startTicks: 1 }),
        '{"pid":',
        "",
      ]) {
        writeFileSync(path, left);
        takeLock(path).release();
      }
      assert.deepEqual(readdirSync(directory), []);
      return Promise.resolve();
    }));
});

describe("the port check", () => {
  it("names a busy port and the process that uses it, with a hint", async () => {
    const server = createServer().listen(0, "127.0.0.1");
    await once(server, "listening");
    const { port } = server.address() as { port: number };
    try {
      const free = await autoPorts(3);
      await requireFree(free);
      await assert.rejects(
        requireFree({ ...free, masters: [{ rpc: port, raft: free.masters[0]!.raft }] }),
        new RegExp(
          `Cannot start master-1: port ${String(port)} is taken by .*process ${String(process.pid)}.*--ports auto`,
        ),
      );
    } finally {
      server.close();
    }
  });
});

describe("preflight checks", () => {
  it("report a missing FUSE device in one line, with a fix and a way to run without it", () => {
    assert.throws(
      () => requireFuse(layoutOf("/nonexistent"), "/nonexistent/fuse"),
      /^WeirError: Cannot mount: \/nonexistent\/fuse is missing\. Hint: .*modprobe fuse.*--no-fuse$/,
    );
  });

  it("reject a mount point that contains files", () =>
    withTempDir((directory) => {
      mkdirSync(join(directory, "mnt"));
      writeFileSync(join(directory, "mnt", "precious"), "");
      assert.throws(
        () => requireFuse(layoutOf(directory), "/dev/null"),
        /the directory is not empty\. Hint: /,
      );
      return Promise.resolve();
    }));

  it("report a full disk in MiB, with a hint", () =>
    withTempDir((directory) => {
      assert.throws(
        () => requireSpace(layoutOf(directory), 1e18),
        /has \d+ MiB left, but needs \d+ MiB\. Hint: free some space/,
      );
      assert.ok(requireSpace(layoutOf(directory), 1).diskBytes > 0);
      return Promise.resolve();
    }));
});

describe("a supervised process", () => {
  const report = (value: object) => `echo '${JSON.stringify(value)}' >&3; exec 3>&-`;
  const ready = report({ ready: { port: 4711 } });

  async function withChild(
    script: string,
    use: (child: SupervisedChild, directory: string, events: string[]) => Promise<void>,
  ): Promise<void> {
    await withTempDir(async (directory) => {
      const layout = layoutOf(directory);
      for (const each of [layout.logs, layout.run]) mkdirSync(each, { recursive: true });
      const events: string[] = [];
      const child = new SupervisedChild(
        {
          name: "sample",
          program: "sh",
          args: ["-c", script],
          environment: {},
          logs: { fileBytes: 1024 ** 2, rotatedFiles: 1 },
        },
        layout,
        (line) => events.push(line),
      );
      try {
        await use(child, directory, events);
      } finally {
        await child.stop(1000);
      }
    });
  }

  it("reports its readiness, even if its log is on a full disk", () =>
    withChild(`${ready}; exec sleep 60`, async (child) => {
      symlinkSync("/dev/full", child.log);
      await child.start();
      assert.deepEqual(await child.ready(10_000), { port: 4711 });
    }));

  it("is restarted after a crash, unless it is suspended", () =>
    withChild(`${ready}; exec sleep 60`, async (child, directory) => {
      await child.start();
      await child.ready(10_000);
      const first = child.pid!;
      await child.kill();
      await eventually("a new process", () => child.pid !== undefined && child.pid !== first);
      await child.ready(10_000);
      child.suspend();
      await child.kill();
      assert.equal(child.pid, undefined);
      assert.deepEqual(readPidFiles(layoutOf(directory).run), []);
      await child.start();
      await child.ready(10_000);
    }));

  it("fails to start with its own error message if it keeps exiting [slow]", () =>
    withChild(`${report({ error: "Cannot listen on port 1" })}; exit 3`, async (child) => {
      await child.start();
      await assert.rejects(
        child.ready(20_000),
        /Cannot start sample: it exited immediately: Cannot listen on port 1.*Log: /,
      );
    }));

  it("is killed after the grace period if it ignores SIGTERM", () =>
    withChild(`trap '' TERM; ${ready}; while :; do sleep 0.1; done`, async (child, _, events) => {
      await child.start();
      await child.ready(10_000);
      await child.stop(200);
      assert.equal(child.pid, undefined);
      assert.match(events.join("\n"), /did not exit within 200 ms and was killed/);
    }));
});

describe("cleanup after a killed weir start", () => {
  it("stops its processes, but not unrelated ones with a recycled pid", () =>
    withTempDir(async (directory) => {
      const layout = layoutOf(directory);
      mkdirSync(layout.run, { recursive: true });
      const [ours, stranger] = [0, 1].map(() => spawn("sleep", ["600"], { stdio: "ignore" }));
      try {
        writePidFile(layout.run, "worker-1", ours!.pid!);
        const identity = identify(stranger!.pid!)!;
        const recycled = { ...identity, startTicks: identity.startTicks - 100 };
        writeFileSync(join(layout.run, "master-1.pid"), JSON.stringify(recycled));
        const done = await clearLeftovers(layout);
        assert.deepEqual(done, [`ended worker-1 (process ${String(ours!.pid)})`]);
        assert.equal(isAlive(identity), true);
        assert.deepEqual(readdirSync(layout.run), []);
      } finally {
        ours!.kill("SIGKILL");
        stranger!.kill("SIGKILL");
      }
    }));

  it("wipes its state except for the lock and the entries to preserve", () =>
    withTempDir((directory) => {
      const layout = layoutOf(directory);
      for (const each of ["logs", "root", "master-1", "run"]) {
        mkdirSync(join(layout.state, each), { recursive: true });
      }
      const lock = takeLock(layout.lock);
      wipeState(layout, ["logs"]);
      assert.deepEqual(readdirSync(layout.state).sort(), ["logs", "run"]);
      assert.ok(existsSync(layout.lock) && readFileSync(layout.lock, "utf8") !== "");
      lock.release();
      return Promise.resolve();
    }));
});

describe("the root UFS of a local cluster", () => {
  // Not even root can create a file in /sys.
  for (const [what, path] of Object.entries({ missing: "/no/such/root", unwritable: "/sys" })) {
    it(`is refused before any state is saved if it is ${what} [slow]`, () =>
      withTempDir(async (home) => {
        writeFileSync(join(home, "weir.yaml"), `master:\n  rootUri: file://${path}\n`);
        const options = { home, ports: "auto", fuse: false, ephemeral: false } as const;
        await assert.rejects(
          LocalCluster.start({ ...options, onEvent: () => undefined }, AbortSignal.abort()),
          /as the root UFS: .*master\.rootUri/,
        );
        assert.deepEqual(readdirSync(home), ["weir.yaml"]);
      }));
  }
});

describe("the user who starts a local cluster", () => {
  it("is the caller of sudo only in a process of root", () => {
    const [root, sudo] = [
      { uid: 0, gid: 0 },
      { SUDO_UID: "1000", SUDO_GID: "100" },
    ];
    assert.equal(startingUser(root, {}), undefined);
    assert.equal(startingUser(root, sudo), "1000:100");
    assert.equal(startingUser({ uid: 7, gid: 8 }, sudo), "7:8");
  });
});
