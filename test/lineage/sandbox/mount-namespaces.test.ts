import assert from "node:assert/strict";
import { rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { LocalRunner } from "../../../src/lineage/local-runner.ts";
import { systemPath } from "../../../src/lineage/sandbox/confinement.ts";
import { MountNamespaces } from "../../../src/lineage/sandbox/mount-namespaces.ts";
import { AttemptDirectory } from "../../contract/runner.ts";

describe("a host that denies user namespaces [needs: root]", () => {
  let attempt: AttemptDirectory;
  let namespaces: MountNamespaces;
  const denial = "unshare: write failed /proc/self/uid_map: Operation not permitted";
  const standIn = () => join(attempt.path, "unshare");

  beforeEach(async () => {
    attempt = await AttemptDirectory.make();
    await writeFile(standIn(), `#!/bin/sh\necho "${denial}" >&2; exit 1`, { mode: 0o755 });
    const searchPath = `${attempt.path}:${systemPath}`;
    namespaces = new MountNamespaces({ isUnprivileged: true, searchPath });
  });
  afterEach(() => attempt.remove());

  it("runs jobs that need none", async () => {
    const { stdoutTail } = await attempt.run(new LocalRunner({ namespaces }), ["echo", "ran"]);
    assert.equal(stdoutTail, "ran\n");
  });

  it("names the remedy for a job with a mount point", async () => {
    const mount = { point: "/mnt/weir", directories: undefined };
    await assert.rejects(attempt.run(new LocalRunner({ namespaces }), ["true"], { mount }), {
      code: "NotSupported",
      message: new RegExp(
        `"/mnt/weir".*${denial}.*Hint: .*apparmor_restrict_unprivileged_userns=0`,
      ),
    });
  });

  it("needs no restart after the remedy", async () => {
    assert.notEqual(await namespaces.problem(), undefined);
    await writeFile(standIn(), "#!/bin/sh\n");
    assert.equal(await namespaces.problem(), undefined);
    await rm(standIn());
    assert.equal(await new MountNamespaces().problem(), undefined);
  });
});
