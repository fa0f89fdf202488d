/**
 * Runs the commands of the Compose page in a copy of the files that Git tracks, and injects faults.
 * The tests share one cluster and build on each other.
 */
import assert from "node:assert/strict";
import { mkdir, mkdtemp, readdir, readFile, rm, symlink } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Agent, fetch } from "undici";
import { freePorts } from "../../support/free-ports.ts";
import { followSection } from "../../support/page-commands.ts";
import { runScript } from "../guide-shell.ts";
import { natsServerPid } from "../nats-server-pid.ts";
import { docker, image, run, shell, statusIn, until } from "./docker.ts";

const project = "weir-compose-test";
const portVariables = ["HTTP_PORT", "HTTP_PORT_2", "S3_API_PORT", "S3_API_PORT_2"];

describe("compose.yaml [needs: docker] [needs: fuse]", function () {
  this.timeout(600_000);
  this.bail(true);
  let directory: string;
  let shared: string;
  let ports: readonly number[];
  let inClone: (script: string) => Promise<string>;

  const compose = (...args: string[]) => inClone(`docker compose --profile dask ${args.join(" ")}`);
  const follow = (heading: string) => followSection("operations/compose.md", heading, inClone);
  const idOf = (service: string) =>
    docker(
      ...["ps", "-aq", "--filter", `label=com.docker.compose.project=${project}`],
      ...["--filter", `label=com.docker.compose.service=${service}`],
    );
  const on = async (service: string, script: string) => shell(await idOf(service), script);
  const status = async () => statusIn(await idOf("cli"));

  async function untilHealthy(): Promise<void> {
    const filters = [
      `--filter=label=com.docker.compose.project=${project}`,
      "--filter=health=healthy",
    ];
    await until("3 masters, 2 workers, 2 gateways and the mount to be healthy", async () => {
      return (await docker("ps", "-q", ...filters)).split("\n").length === 8;
    });
  }

  async function without(service: string, check: () => Promise<unknown>): Promise<void> {
    const id = await idOf(service);
    await docker("kill", id);
    await check();
    await docker("start", id);
  }

  /** Writes through the mount, and reads with a new client, which has no cache. */
  async function writeAndRead(name: string): Promise<void> {
    const checksum = await on(
      "dask",
      `head -c 3M /dev/urandom > /tmp/data; cp /tmp/data /mnt/weir/${name}; sha256sum < /tmp/data`,
    );
    assert.equal(await on("cli", `weir fs cat /${name} | sha256sum`), checksum);
  }

  async function get(port: number, path: string, headers: Record<string, string> = {}) {
    const dispatcher = new Agent({
      connect: { ca: await on("cli", "cat /etc/weir/certs/ca.crt") },
    });
    try {
      return await (
        await fetch(`https://localhost:${port}${path}`, { dispatcher, headers })
      ).text();
    } finally {
      await dispatcher.close();
    }
  }

  async function assertSignsIn(port: number): Promise<void> {
    const link = new RegExp(`https://localhost:${ports[0]}/#token=([\\w.-]+)`);
    const cli = await idOf("cli");
    const token = await until("the link", async () => link.exec(await docker("logs", cli))?.[1]);
    assert.match(
      await get(port, "/api/v1/whoami", { authorization: `Bearer ${token}` }),
      /"admin"/,
    );
  }

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-compose-"));
    const [clone, plugins] = [join(directory, "clone"), join(directory, "cli-plugins")];
    shared = join(clone, "shared");
    await Promise.all([mkdir(clone), mkdir(plugins)]);
    const copy = 'git -c safe.directory="$PWD" ls-files -z | tar -c --null -T - | tar -x -C "$0"';
    await run(["bash", "-o", "pipefail", "-c", copy, clone]);
    const prefix = runScript("conda.sh", "compose", "docker-compose=5.5.1");
    await symlink(`${prefix}/bin/docker-compose`, join(plugins, "docker-compose"));
    ports = await freePorts(portVariables.length);
    // These only keep the test apart from a cluster that the user may be running.
    const environment = {
      ...Object.fromEntries(portVariables.map((name, i) => [`WEIR_${name}`, String(ports[i])])),
      WEIR_IMAGE: image,
      COMPOSE_PROJECT_NAME: project,
      DOCKER_CONFIG: directory,
    };
    // The test runs as root, on a machine that may lack sudo.
    const preamble = 'exec </dev/null; cd "$0"; sudo() { "$@"; }';
    inClone = (script) => run(["bash", "-ec", `${preamble}\n${script}`, clone], environment);
    await compose("down", "--volumes", "--timeout", "0");
  });

  afterEach(async function () {
    if (this.currentTest?.state === "failed")
      process.stderr.write(await compose("logs", "--tail=15"));
  });

  after(async () => {
    await compose("down", "--volumes", "--timeout", "0");
    await inClone("for path in shared/weir shared; do while umount --lazy $path; do :; done; done");
    await rm(directory, { recursive: true });
  });

  it("starts as the page says", () => follow("")).timeout(1_800_000);

  it("mounts on the host as the page says", () => follow("Mounting on the host"));

  it("gives the mount short-circuit I/O", async () => {
    const networkMib = async () => {
      const counters = await on("fuse", "cat /sys/class/net/eth0/statistics/[rt]x_bytes");
      return counters.split("\n").reduce((sum, bytes) => sum + Number(bytes) / 2 ** 20, 0);
    };
    // A second replica would go through the network.
    await on(
      "cli",
      "weir fs mkdir /single; weir policy set /single --write-replicas 1; head -c 32M /dev/urandom | weir fs put - /single/in",
    );
    const before = await networkMib();
    await inClone("cd shared/weir/single; dd if=in of=out bs=1M conv=fsync; cmp in out");
    const used = (await networkMib()) - before;
    assert.ok(used < 4, `Copying 32 MiB took ${used} MiB of network traffic`);
  });

  it("gives each service only its own credentials", async () => {
    for (const [service, files] of Object.entries({
      "master-1": "ca.crt master.pem secret",
      "worker-1": "ca.crt secret worker.pem",
      "gateway-1": "ca.crt gateway.pem",
      fuse: "ca.crt mount.pem",
      cli: "admin.pem ca.crt",
    })) {
      assert.equal(await on(service, "ls /etc/weir/certs | xargs"), files);
    }
    await until("a status without problems", () => on("cli", "weir status"));
  });

  it("publishes the dashboard and the S3 API on loopback", async () => {
    for (const i of [0, 1]) {
      assert.match(await get(ports[i]!, "/"), /<html/);
      assert.match(await get(ports[i + 2]!, "/"), /<Code>AccessDenied/);
      const published = await docker("port", await idOf(`gateway-${i + 1}`));
      for (const line of published.split("\n")) assert.match(line, /-> 127\.0\.0\.1:/);
    }
    await assertSignsIn(ports[0]!);
  });

  it("shares the mount with Dask and the host", async () => {
    await follow("Sharing the mount with other containers");
    await untilHealthy();
    assert.match(await on("cli", "weir fs cat /numbers/1.csv"), /^n\n250\n/);
    assert.match(await readFile(join(shared, "weir/numbers/1.csv"), "utf8"), /^n\n250\n/);
  });

  it("rotates the cluster secret as the page says", async () => {
    const secret = () => on("worker-1", "cat /etc/weir/certs/secret");
    const old = await secret();
    await follow("Rotating the cluster secret");
    assert.ok(!(await secret()).includes(old));
    await writeAndRead("rotated");
  });

  it("elects another leader when the leader is killed", async () => {
    const leaderNow = () => until("a leader", async () => (await status()).leader);
    const leader = await leaderNow();
    await without(leader, async () => {
      await writeAndRead("no-leader");
      assert.notEqual(await leaderNow(), leader);
    });
  });

  it("writes and reads when the workers' NATS servers are killed", async () => {
    for (const worker of ["worker-1", "worker-2"]) await on(worker, `kill -KILL ${natsServerPid}`);
    await writeAndRead("nats");
    await untilHealthy();
  });

  it("writes and reads when a worker is killed", () =>
    without("worker-1", () => writeAndRead("worker-1")));

  it("serves HTTP when a gateway is killed", () =>
    without("gateway-1", () => assertSignsIn(ports[1]!)));

  it("gives Dask the new mount after the mount's container was killed", async () => {
    await without("fuse", () => assert.rejects(on("dask", "touch /mnt/weir/unmounted")));
    await untilHealthy();
    await writeAndRead("remounted");
  });

  it("loses no dirty data in `down` and `up`", async () => {
    await on(
      "cli",
      `echo dirty | weir fs put --write-type MUST_CACHE - /cached
      echo input | weir fs put - /input
      weir run --in /input --out /output -- cp '{in}' '{out}'`,
    );
    await follow("Stopping");
    assert.deepEqual(await readdir(join(shared, "weir")), []);
    const withUfs = ["run", "--rm", "--network=none", `--volume=${project}_root:/ufs`];
    assert.equal(await docker(...withUfs, "--entrypoint=cat", image, "/ufs/output"), "input");
    await compose("up", "-d");
    await untilHealthy();
    assert.equal(await on("dask", "cat /mnt/weir/cached"), "dirty");
  });

  it("does not initialize again after the masters' volumes are lost, and restores a backup", async () => {
    await follow("Backups");
    await follow("Stopping");
    await docker("volume", "rm", ...[1, 2, 3].map((i) => `${project}_master-${i}`));
    await assert.rejects(compose("up", "--wait"), /"init" didn't complete successfully/);
    assert.match(await compose("logs", "init"), /all masters have lost their data/);
    assert.match(await on("cli", "weir status || true"), /The cluster is uninitialized/);
    await follow("Restoring a backup");
    await compose("up", "-d");
    await untilHealthy();
    assert.equal(await on("dask", "cat /mnt/weir/cached"), "dirty");
  });
});
