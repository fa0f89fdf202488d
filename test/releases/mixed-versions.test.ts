/** Tests this build together with the real builds of formats 15, 16 and 17. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdir, mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { Agent, fetch } from "undici";
import { connect } from "../../src/client/sdk.ts";
import { formatVersion } from "../../src/lib/codec/format-version.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { thisBuild } from "../../src/lib/package.ts";
import { workerApi } from "../../src/rpc/protocol/worker-api.ts";
import { RpcClient } from "../../src/rpc/tcp/client.ts";
import { ClusterPin } from "../../src/rpc/tcp/cluster-pin.ts";
import { loadConfig } from "../../src/lib/config/config.ts";
import { loadCredentials } from "../../src/security/tls/credentials.ts";
import { eventually } from "../support/eventually.ts";
import { ControlledProcess, LocalCluster, programOf } from "../support/local-cluster.ts";
import { type ReleasedFormat, releasedBuild } from "../support/released-builds.ts";

const buildMs = 1_800_000;
const startMs = 60_000;

/** What a test needs of a cluster. The `LocalCluster` of every release has it. */
type Cluster = Pick<LocalCluster, "directory" | "configPath" | "masters" | "workers" | "kill">;

/** Starts a cluster of a released build with that build's own test harness, or one of this build. */
async function startCluster(build: string | undefined): Promise<Cluster> {
  const directory = await mkdtemp(join(tmpdir(), "weir-mixed-"));
  const options = { directory, workers: 1, startTimeoutMs: startMs };
  if (build === undefined) return LocalCluster.start(options);
  const harness = pathToFileURL(join(build, "test/support/local-cluster.ts")).href;
  const released = (await import(harness)) as { LocalCluster: typeof LocalCluster };
  const before = process.env["WEIR_TEST_DIST"];
  process.env["WEIR_TEST_DIST"] = "1";
  return released.LocalCluster.start(options).finally(() => {
    process.env["WEIR_TEST_DIST"] = before ?? "";
  });
}

/** Gives the tests of a `describe` a cluster with the file `/f`, and the programs of both builds. */
function useCluster(format: ReleasedFormat, servers: "released" | "current") {
  const started: ControlledProcess[] = [];
  let cluster: Cluster;
  let released: string;
  const other = () => (servers === "released" ? undefined : released);
  const own = () => (servers === "released" ? released : undefined);

  const weirOf = (build: string | undefined, command: string, environment = {}) =>
    new Promise<{ isOk: boolean; output: string }>((resolve) => {
      const args = [
        ...programOf("cli", build),
        ...command.replace("DIR", cluster.directory).split(" "),
      ];
      const env = { ...process.env, WEIR_CONFIG: cluster.configPath, ...environment };
      execFile(process.execPath, args, { env, timeout: startMs }, (error, stdout, stderr) =>
        resolve({ isOk: error === null, output: stdout + stderr }),
      );
    });
  /** Runs a command of the cluster's own build, which must succeed. */
  const ownWeir = async (command: string) => {
    const { isOk, output } = await weirOf(own(), command);
    assert.ok(isOk, output);
    return output;
  };

  before(async function () {
    this.timeout(buildMs);
    released = await releasedBuild(format);
    cluster = await startCluster(own());
    await writeFile(join(cluster.directory, "f"), "content");
    await ownWeir("fs put DIR/f /f");
  });

  afterEach(() => Promise.all(started.splice(0).map((each) => each.kill())));

  after(async () => {
    await cluster.kill();
    await rm(cluster.directory, { recursive: true });
  });

  return {
    get cluster() {
      return cluster;
    },
    ownWeir,
    /** Runs a command of the other build. `DIR` stands for the cluster's directory. */
    weir: (command: string, environment = {}) => weirOf(other(), command, environment),
    /** Starts a server or a mount of the other build, with empty directories. */
    start(part: "master" | "worker" | "gateway" | "fuse", ...args: string[]): ControlledProcess {
      const home = join(cluster.directory, `other-${part}`);
      const tiers = [{ medium: "SSD", directories: [join(home, "ssd")], quotaBytes: 2 ** 30 }];
      const server = new ControlledProcess({
        name: `the other ${part}`,
        command: process.execPath,
        args: [...programOf(part, other()), "--config", cluster.configPath, ...args],
        isSupervisor: part === "fuse",
        logPath: `${home}.log`,
        environment: {
          WEIR_MASTER_DATA_DIR: join(home, "data"),
          WEIR_WORKER_DATA_DIR: join(home, "data"),
          WEIR_WORKER_SCRATCH_DIR: join(home, "scratch"),
          WEIR_WORKER_TIERS: JSON.stringify(tiers),
        },
      });
      started.push(server);
      server.start();
      return server;
    },
  };
}

/** Returns whether a text has the refusal, with both builds and the remedy. */
function hasRefusal(text: string, format: number | string): boolean {
  return [
    "incompatible versions: ",
    `runs release 0.1.0 (format ${format})`,
    `runs release ${thisBuild.release} (formats 17 to ${formatVersion})`,
    `no rolling upgrade from format ${format}. Stop all its processes cleanly, install release ${thisBuild.release}`,
  ].every((part) => text.includes(part));
}

function assertRefused(result: { isOk: boolean; output: string }, format: number | string): void {
  assert.ok(!result.isOk && hasRefusal(result.output, format), result.output);
}

async function assertExitsRefused(server: ControlledProcess, format: number): Promise<void> {
  await eventually(`${server.name} to exit`, () => !server.running, startMs).catch(() => undefined);
  const log = await server.log();
  assert.ok(!server.running, log);
  assertRefused({ isOk: (await server.gone()) === 0, output: log }, format);
}

async function assertLogsRefusal(server: ControlledProcess, format: number): Promise<void> {
  const isLogged = async () => hasRefusal(await server.log(), format);
  await eventually("the refusal", isLogged, startMs).catch(async () =>
    assert.fail(`${server.name} has not logged the refusal:\n${await server.log()}`),
  );
}

for (const format of [15, 16] as const) {
  describe(`this build, with a cluster of format ${format},`, function () {
    this.timeout(3 * startMs);
    const stage = useCluster(format, "released");
    const tokenOf = async (user: string, id: number): Promise<string> => {
      await stage.ownWeir(`user add ${user} --ids ${id}:${id}`);
      const created = await stage.ownWeir(`token create ${user} --json`);
      return (JSON.parse(created) as { token: string }).token;
    };

    for (const command of ["fs cat /f", "fs ls /", "status", "doctor", "fsck", "workers ls"]) {
      it(`refuses weir ${command}`, async () => assertRefused(await stage.weir(command), format));
    }

    it("changes nothing", async () => {
      assertRefused(await stage.weir("fs mkdir /made"), format);
      assertRefused(await stage.weir("user add ann --ids 1200:1200"), format);
      assert.doesNotMatch(await stage.ownWeir("fs ls /"), /made/);
      assert.doesNotMatch(await stage.ownWeir("user ls"), /ann/);
    });

    it("writes no backup", async () => {
      const backups = join(stage.cluster.directory, "backups");
      await mkdir(backups);
      assertRefused(await stage.weir("backup create DIR/backups/"), format);
      assertRefused(await stage.weir("backup create DIR/backups/ --from master-2"), format);
      assert.deepEqual(await readdir(backups), []);
    });

    it("refuses a user with a token, and one who wants to sign in", async () => {
      const token = await tokenOf("bob", 1234);
      assertRefused(await stage.weir("fs cat /f", { WEIR_TOKEN: token }), format);
      assertRefused(await stage.weir("login"), "15 or 16");
    });

    it("refuses the SDK's reads and writes", async () => {
      const weir = await connect({ configFile: stage.cluster.configPath });
      for (const call of [() => weir.readFile("/f").next(), () => weir.writeFile("/g", "x")]) {
        await assert.rejects(call, (error: Error & { code: string }) => {
          assertRefused({ isOk: false, output: error.message }, format);
          return error.code === "NotSupported";
        });
      }
      await weir.close();
    });

    it("refuses calls to a worker, also from a client that has known another cluster", async () => {
      const { configPath: path, workers } = stage.cluster;
      const config = loadConfig({ file: { path, text: await readFile(path, "utf8") } });
      const { port } = (await workers[0]!.ready()) as { port: number };
      const known = new ClusterPin();
      known.note({ clusterId: "c", restoredAt: 0, termIndex: 1, termStartedMs: 1, index: 1 });
      for (const pin of [undefined, known]) {
        const credentials = loadCredentials(config, "admin");
        const target = { host: "127.0.0.1", port, serverRole: "worker", credentials, pin } as const;
        const client = new RpcClient({ ...target, logger: silentLogger });
        const call = client.call(workerApi.processInfo, {}, { deadlineMs: startMs });
        await assert
          .rejects(call, ({ message }: Error) => hasRefusal(message, format))
          .finally(() => client.close());
      }
    });

    it("does not mount [needs: fuse]", () => assertExitsRefused(stage.start("fuse"), format));

    it("ends its worker", () => assertExitsRefused(stage.start("worker"), format));

    it("has its gateway give requests the refusal", async () => {
      const gateway = stage.start("gateway", "--port=0", "--s3-port=0");
      await assertLogsRefusal(gateway, format);
      const { url } = (await gateway.ready()) as { url: string };
      const ca = await readFile(join(stage.cluster.directory, "certs/ca.crt"));
      const dispatcher = new Agent({ connect: { ca, checkServerIdentity: () => undefined } });
      const headers = { authorization: `Bearer ${await tokenOf("carl", 1235)}` };
      const response = await fetch(`${url}/api/v1/whoami`, { headers, dispatcher });
      assertRefused({ isOk: response.ok, output: await response.text() }, format);
      await dispatcher.close();
    });

    it("has its master say why it does not join", async () => {
      await stage.cluster.masters[2]!.stop();
      await assertLogsRefusal(stage.start("master", "--name", "master-3"), format);
      assert.equal(await stage.ownWeir("fs cat /f"), "content");
    });
  });

  describe(`the build of format ${format}, with a cluster of this build,`, function () {
    this.timeout(3 * startMs);
    const stage = useCluster(format, "current");

    it("is refused a session", async () => {
      assertRefused(await stage.weir("fs mkdir /made"), format);
      assert.doesNotMatch(await stage.ownWeir("fs ls /"), /made/);
    });

    // It does not state its build in these calls, and prints no text of the server.
    it("gets no result from calls without a session, and writes no backup", async () => {
      const backups = join(stage.cluster.directory, "backups");
      await mkdir(backups);
      for (const command of ["fs cat /f", "backup create DIR/backups/ --from master-1"]) {
        const { isOk, output } = await stage.weir(command);
        assert.ok(!isOk && output.includes("expected a known kind of message"), output);
      }
      assert.deepEqual(await readdir(backups), []);
    });

    it("has its worker exit with the refusal", () =>
      assertExitsRefused(stage.start("worker"), format));

    it("has its master refused, and both sides log why", async () => {
      const [first, , third] = stage.cluster.masters;
      await third!.stop();
      const old = stage.start("master", "--name", "master-3");
      await assertLogsRefusal(first!, format);
      await assertLogsRefusal(old, format);
    });
  });
}

for (const servers of ["released", "current"] as const) {
  const [own, other] =
    servers === "released" ? ["format 17", "this build"] : ["this build", "format 17"];
  describe(`a cluster of ${own}, with the programs of ${other},`, function () {
    this.timeout(3 * startMs);
    const stage = useCluster(17, servers);
    const succeeds = async (command: string) => {
      const { isOk, output } = await stage.weir(command);
      assert.ok(isOk, output);
      return output;
    };

    it("serves names and the status", async () => {
      await succeeds("fs mkdir /made");
      assert.match(await stage.ownWeir("fs ls /"), /made/);
      await succeeds("status");
    });

    it("has reads and writes wait, as for a worker that restarts", async () => {
      const timeouts = {
        WEIR_CLIENT_OPERATION_TIMEOUT_MS: "4s",
        WEIR_CLIENT_OUTAGE_TIMEOUT_MS: "8s",
      };
      const reason = servers === "released" ? /runs an earlier release/ : /not connected to NATS/;
      const read = await stage.weir("fs cat /f", timeouts);
      assert.ok(!read.isOk && reason.test(read.output), read.output);
      assert.ok(!(await stage.weir("fs put DIR/f /g", timeouts)).isOk);
      assert.equal(await stage.ownWeir("fs cat /f"), "content");
    });

    it("makes a backup that its own build verifies", async () => {
      await succeeds("backup create DIR/b.weirbackup");
      await stage.ownWeir("backup verify DIR/b.weirbackup");
    });

    if (servers === "released") {
      it("takes a worker", () => stage.start("worker").ready(startMs));
    } else {
      it("refuses a worker, which lacks the cluster version", async () => {
        const worker = stage.start("worker");
        assert.notEqual(await worker.gone(), 0);
        const refusal =
          /incompatible versions: this worker runs release 0\.1\.0 \(format 17\).*install/;
        assert.match(await worker.log(), refusal);
      });
    }
  });
}
