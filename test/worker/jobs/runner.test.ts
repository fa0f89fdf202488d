import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { chmod, mkdir, stat, symlink } from "node:fs/promises";
import { join } from "node:path";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { confined } from "../../../src/lineage/sandbox/confinement.ts";
import { openRunner, type OwnRunner } from "../../../src/worker/jobs/runner.ts";
import { withTempDir } from "../../support/temp-dir.ts";

describe("a worker that runs jobs as a separate user [needs: root]", () => {
  const open = (scratchDir: string, settings: Record<string, unknown> = {}): Promise<OwnRunner> => {
    const { worker } = loadConfig({ flags: { "worker.jobUser": 15_001 } });
    const options = { scratchDir: join(scratchDir, "worker-1"), hidden: [], logger: silentLogger };
    return openRunner({ ...worker, ...settings }, options);
  };
  const refuses = (opening: Promise<unknown>, setting: string) =>
    assert.rejects(opening, (thrown) => {
      assert(hasCode(thrown, "ConfigInvalid"), String(thrown));
      return thrown.message.startsWith(`Cannot use "${setting}"`);
    });

  it("rejects unusable worker.jobPaths instead of exposing the whole host", () =>
    withTempDir(async (directory) => {
      const [scratchDir, jobPaths] = [join(directory, "scratch"), ["/opt"]];
      await refuses(open(scratchDir, { jobPaths }), "worker.jobUser");
      const { isolationProblem } = await open(scratchDir, { jobPaths, jobUser: undefined });
      assert.match(isolationProblem!, /worker\.jobPaths/);
    }));

  it("does not lend a job the keys in its session keyring", () =>
    withTempDir(async (root) => {
      const { command, environment } = confined(
        { command: ["keyctl", "list", "@s"], directory: "/", environment: {}, variables: {} },
        root,
        {
          user: { uid: 15_001, gid: 15_001 },
          view: { paths: loadConfig({}).worker.jobPaths, network: false },
        },
      );
      // Under sudo, the keyring belongs to the user who logged in.
      const script = 'keyctl add user canary x @s >&2 && keyctl chown @s 15002 && exec "$@"';
      const withKey = ["sh", "-c", script, "-", ...command];
      const ended = spawnSync("keyctl", ["session", "-", ...withKey], { env: environment });
      assert.equal(String(ended.stdout), "keyring is empty\n", String(ended.stderr));
    }));

  it("rejects a scratch directory that another user could control", () =>
    withTempDir(async (directory) => {
      const [shared, link] = [join(directory, "shared"), join(directory, "link")];
      await mkdir(shared);
      await symlink(directory, link);
      await refuses(open(link), "worker.scratchDir");
      await chmod(shared, 0o777);
      await refuses(open(shared), "worker.scratchDir");
    }));

  it("runs jobs under any umask, in a directory that local accounts cannot enter", () =>
    withTempDir(async (directory) => {
      const scratchDir = join(directory, "scratch");
      const umask = process.umask(0o077);
      try {
        assert.equal((await open(scratchDir)).jobUser?.uid, 15_001);
      } finally {
        process.umask(umask);
      }
      const modes = [scratchDir, join(scratchDir, "worker-1")].map(async (each) => {
        return (await stat(each)).mode & 0o777;
      });
      assert.deepEqual(await Promise.all(modes), [0o711, 0o700]);
    }));
});
