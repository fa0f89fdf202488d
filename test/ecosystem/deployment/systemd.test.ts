/** Installs the units as their guide says, in a container that boots systemd. */
import assert from "node:assert/strict";
import { codeBlocks } from "../../support/page-commands.ts";
import { natsServerPid } from "../nats-server-pid.ts";
import { docker, example, image, run, shell, until } from "./docker.ts";

const host = "weir-systemd-test";
const units = "weir-master weir-worker weir-gateway weir-mount";
const sh = (script: string) => shell(host, script);

const configure = `mkdir -p /etc/weir; mkdir -m 777 /srv/ufs; cd /etc/weir
cat > weir.yaml <<END
masters: [{ name: master-1 }]
master: { rootUri: "file:///srv/ufs" }
client: { shortCircuit: false } # so that writes depend on NATS
worker:
  nats: { port: 4222 } # which a leftover server would still occupy
  tiers:
    - { medium: MEM, directories: [/dev/shm/weir], quotaBytes: 2e8 }
    - { medium: SSD, directories: [/var/lib/weir/blocks], quotaBytes: 1e9 }
END
weir cert init --dir ca
weir cert issue master --dir ca --name master-1 --out certs
for role in worker gateway mount admin; do weir cert issue $role --dir ca --out certs; done`;

/** A user's service that needs the mount as soon as it starts, and writes to it while it stops. */
const application = `${example("systemd", "ini")}
[Service]
User=weir
Type=oneshot
RemainAfterExit=yes
ExecStart=ls /mnt/weir/hello
ExecStop=sh -c 'sleep 2; echo stopped >> /mnt/weir/last-words'`;

/** Checks in the journal that each unit had stopped before the ones that it needs began to. */
async function assertStopOrder(): Promise<void> {
  const journal = await sh("journalctl -o cat _PID=1");
  const stages = [["weir-mount", "weir-gateway"], ["weir-worker"], ["weir-master"]];
  for (const [i, stage] of stages.entries()) {
    for (const unit of stage) {
      const stopped = journal.lastIndexOf(`Stopped ${unit}.service`);
      assert.ok(stopped > 0, `${unit} did not stop`);
      for (const next of stages[i + 1] ?? []) {
        const stopping = journal.lastIndexOf(`Stopping ${next}.service`);
        assert.ok(stopped < stopping, `${next} did not wait for ${unit}`);
      }
    }
  }
  assert.doesNotMatch(journal, /(weir-\w+|application)\.service: (Failed|Killing)/);
}

async function bootNewHost(): Promise<void> {
  await docker("rm", "--force", host);
  await docker(
    ...["run", "--detach", "--tty", "--name", host, "--network=none", "--cgroupns=private"],
    ...["--cap-add=SYS_ADMIN", "--device=/dev/fuse", "--security-opt=apparmor=unconfined"],
    ...["--tmpfs=/run", "--shm-size=512m", host],
  );
  await until("systemd to boot", () => sh("systemctl is-active multi-user.target"));
}

describe("the systemd units [needs: docker] [needs: fuse]", function () {
  this.timeout(600_000);
  this.bail(true);
  const untilRunning = () =>
    until("all units", () => sh(`for u in ${units} application; do systemctl is-active $u; done`));

  before(async function () {
    this.timeout(1_800_000);
    const build = ["build", "--network=host"];
    await docker(...build, `--build-arg=BASE=${process.env["WEIR_BASE"]}`, "-t", image, ".");
    const directory = "test/ecosystem/deployment";
    const file = `${directory}/systemd.Dockerfile`;
    await docker(...build, `--build-arg=IMAGE=${image}`, "-t", host, "-f", file, directory);
    await bootNewHost();
    await sh(configure);
  });

  afterEach(async function () {
    if (this.currentTest?.state === "failed") process.stderr.write(await sh("journalctl -n 80"));
  });

  after(() => docker("rm", "--force", host));

  it("start a cluster with a mount", async () => {
    await sh(example("systemd", "sh"));
    assert.equal(await sh("systemd-analyze verify /etc/systemd/system/weir-* 2>&1"), "");
    await until("the gateway", () => sh("curl -f http://127.0.0.1:19999/readyz"));
    assert.equal(await sh("echo hello > /mnt/weir/hello; weir fs cat /hello"), "hello");
    await sh(`cat > /etc/systemd/system/application.service <<END\n${application}\nEND
      systemctl enable --now application`);
  });

  it("keep a file open through reloads and restarts", async () => {
    await sh(`exec 3> /mnt/weir/open; echo before >&3
      systemctl reload weir-mount; systemctl restart weir-master; kill -KILL ${natsServerPid}
      echo after >&3`);
    assert.equal(await sh("weir fs cat /open"), "before\nafter");
  });

  it("stop in order with the target, which waits for write-back", async () => {
    assert.equal(await sh("systemctl stop weir.target; cat /srv/ufs/last-words"), "stopped");
    await assertStopOrder();
    await sh("systemctl start weir.target");
    await untilRunning();
  });

  it("stop in order at shutdown, and lose nothing in a reboot", async () => {
    await sh("echo dirty | weir fs put --write-type MUST_CACHE - /cached");
    await docker("stop", "-t", "300", host);
    const stored = await run(["sh", "-c", `docker cp ${host}:/srv/ufs/last-words - | tar -xO`]);
    await docker("start", host);
    await untilRunning();
    assert.equal(stored, "stopped\nstopped");
    await assertStopOrder();
    assert.equal(await sh("cat /mnt/weir/cached"), "dirty");
  });

  it("restart killed processes", async () => {
    await sh(`systemctl kill --signal=KILL ${units}`);
    await until("a new mount", () => sh("echo again > /mnt/weir/again"));
    assert.equal(await sh("weir fs cat /again"), "again");
  });

  it("are installed by joining, and return after a reboot with renewed credentials", async () => {
    await bootNewHost();
    const create =
      "weir cluster create --root /srv/ufs --name one --roles worker,gateway,mount --systemd";
    assert.match(await sh(create), /--roles master --systemd/);
    assert.equal(await sh("systemd-analyze verify /etc/systemd/system/weir-* 2>&1"), "");
    await sh("echo hello > /mnt/weir/hello");
    await sh(codeBlocks("operations/credentials.md", "Rotating in a joined cluster", "sh")[0]!);
    await docker("restart", "-t", "300", host);
    await until("the mount", () => sh("grep hello /mnt/weir/hello"));
    await sh(create);
    const changeable = "find /etc/weir -writable; find /etc/weir -readable -name admin.pem";
    assert.equal(await sh(`runuser -u weir -- sh -c '${changeable}'`), "");
  });

  it("start a joined master that root has restored", async () => {
    await sh(`weir backup create /saved; weir host stop; rm -r /var/lib/weir/master
      weir backup restore /saved --name one; weir host start`);
    assert.equal(await sh("cat /mnt/weir/hello"), "hello");
  });
});
