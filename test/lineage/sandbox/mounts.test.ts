import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { chmod, chown, mkdir, mkdtemp, open, rmdir } from "node:fs/promises";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { LocalRunner } from "../../../src/lineage/local-runner.ts";
import { AttemptDirectory } from "../../contract/runner.ts";
import { writeFiles } from "../../support/local-files.ts";

const system = ["/usr", "/bin", "/sbin", "/lib", "/lib64", "/etc"];
const user = { uid: 15_001, gid: 15_002 };

describe("mounts below the paths of a sandbox [needs: root]", () => {
  let attempt: AttemptDirectory;
  let host: string;
  const at = (name: string) => join(host, name);
  const mount = (...args: string[]) => execFileSync("mount", args);

  async function mountAt(name: string, ...args: string[]) {
    await mkdir(at(name), { recursive: true });
    mount(...(args.length > 0 ? args : ["-t", "tmpfs", "none"]), at(name));
  }

  async function output(script: string, { hidden = [] as string[], environment = {} } = {}) {
    const view = { paths: [...system, at("opt")], hidden, network: false };
    const runner = new LocalRunner({ confinement: { user, view } });
    const argv = ["/bin/sh", "-c", `cd ${host}; ${script}`];
    const { stdoutTail, stderrTail } = await attempt.run(runner, argv, { environment });
    return stdoutTail + stderrTail;
  }

  beforeEach(async () => {
    attempt = await AttemptDirectory.make();
    host = await mkdtemp(join(tmpdir(), "weir-mounts-"));
    mount("-t", "tmpfs", "-o", "mode=755", "--make-private", "none", host);
  });
  afterEach(async () => {
    execFileSync("umount", ["--lazy", host]);
    await rmdir(host);
    await attempt.remove();
  });

  it("are visible and read-only, whatever their names", async () => {
    const names = ["opt/env", "opt/env/nested", "opt/a 1\\n%s\n"];
    for (const name of names) {
      await mountAt(name);
      await writeFiles(at(name), { file: "seen\n" });
    }
    const script = `for d in opt/*/ opt/env/*/; do cat "$d/file"; touch "$d/new" 2>&1 | grep -o Read-only; done`;
    assert.equal(await output(script), "seen\nRead-only\n".repeat(3));
  });

  it("include single files, as a GPU container has them", async () => {
    await writeFiles(host, { "opt/libcuda.so": "", driver: "driver\n" });
    await chmod(at("driver"), 0o666);
    mount("--bind", at("driver"), at("opt/libcuda.so"));
    const script = "cat opt/libcuda.so; tee opt/libcuda.so </dev/null 2>&1 | grep -o Read-only";
    assert.equal(await output(script), "driver\nRead-only\n");
  });

  it("come with a loopback interface, which is the job's own", async () => {
    await using outside = createServer().listen(0, "127.0.0.1");
    await once(outside, "listening");
    const { port } = outside.address() as AddressInfo;
    const connect = `/bin/bash -c ': </dev/tcp/127.0.0.1/${port}' 2>&1 | tail -1`;
    // With the interface down, the error is "Network is unreachable".
    assert.match(await output(connect), /Connection refused/);
  });

  it("keep their other restrictions", async () => {
    await mountAt("opt/data", "-t", "tmpfs", "-o", "noexec,nodev", "none");
    assert.match(await output("grep opt/data /proc/self/mountinfo"), / ro,nodev,noexec/);
  });

  it("may be covered or dead", async () => {
    for (const name of ["opt/env/covered", "opt/env"]) await mountAt(name);
    for (const type of ["fuse.sshfs", "fuse.weir"]) {
      await using device = await open("/dev/fuse", "r+");
      await mkdir(at(`opt/${type}`));
      const options = "fd=3,rootmode=40000,user_id=0,group_id=0,allow_other";
      execFileSync("mount", ["-i", "-t", type, "-o", options, "dead", at(`opt/${type}`)], {
        stdio: ["ignore", "ignore", "inherit", device.fd],
      });
    }
    assert.equal(await output("ls -A opt/env; ls -A opt/fuse.weir; echo ran"), "ran\n");
  });

  it("do not reveal hidden files or the host's processes", async () => {
    await writeFiles(host, { "disk/tier/blocks/1": "", "disk/other": "" });
    await mountAt("opt/disk", "--bind", at("disk"));
    await mountAt("opt/blocks", "--bind", at("disk/tier/blocks"));
    await mountAt("opt/proc", "-t", "proc", "none");
    const found = await output("find opt -type f", { hidden: [at("disk/tier")] });
    assert.equal(found, "opt/disk/other\n");
  });

  it("are visible and read-only in the job's own environment too", async () => {
    await mountAt("venv/lib");
    await writeFiles(at("venv"), { "pyvenv.cfg": "", "lib/module": "seen\n" });
    await chown(at("venv"), user.uid, user.gid);
    const script = "cat venv/lib/module; touch venv/lib/new 2>&1 | grep -o Read-only";
    const environment = { VIRTUAL_ENV: at("venv") };
    assert.equal(await output(script, { environment }), "seen\nRead-only\n");
  });
});
