import assert from "node:assert/strict";
import { hasCode } from "../../../src/lib/errors.ts";
import {
  confined,
  inGroup,
  requirePermittedProgram,
} from "../../../src/lineage/sandbox/confinement.ts";

const job = {
  command: ["/usr/bin/sort", "-o", "$(x)"],
  directory: "/scratch/7/work/a b",
  environment: { PATH: "/mine", LD_PRELOAD: "it's", WEIR_IN_0: "no" },
  variables: { WEIR_IN_0: "/scratch/7/in/0/x" },
} as const;
const user = { uid: 15_001, gid: 15_002 };

describe("job confinement", () => {
  it("keeps job variables and arguments away from code with the worker's privileges", () => {
    const view = { paths: ["/usr"], network: false };
    for (const how of [{ user }, { user, view }]) {
      const { command, directory, environment } = confined(job, "/scratch/7", how);
      assert.equal(directory, "/");
      const { WEIR_JOB_VARIABLES, ...plain } = environment;
      assert.deepEqual(plain, {
        PATH: "/usr/sbin:/usr/bin:/sbin:/bin",
        WEIR_IN_0: "/scratch/7/in/0/x",
      });
      assert.equal(WEIR_JOB_VARIABLES, "export PATH='/mine'\nexport LD_PRELOAD='it'\\''s'");
      assert.deepEqual(command.slice(-4), [job.directory, ...job.command]);
      const given = command.slice(0, -4).join(" ");
      assert(!given.includes("$(x)") && !given.includes("a b"));
      assert.match(given, /setpriv --reuid=15001 --regid=15002 --clear-groups .*--no-new-privs/);
    }
  });

  it("disables the network unless allowed, and then exposes the resolver configuration", () => {
    const words = (network: boolean) =>
      confined(job, "/scratch/7", { user, view: { paths: [], network } }).command;
    assert(words(false).includes("--net") && !words(true).includes("--net"));
    const resolver = "/run/systemd/resolve";
    assert(!words(false).includes(resolver) && words(true).includes(resolver));
  });

  it("refuses a variable that no shell could set", () => {
    const odd = { ...job, environment: { "a-b;id": "x" } };
    assert.throws(
      () => confined(odd, "/scratch/7", { user }),
      /variable "a-b;id".*expected letters/,
    );
  });

  it("puts a job in its cgroup before it starts", () => {
    const { command } = inGroup(confined(job, "/scratch/7", {}), "/sys/fs/cgroup/weir/job-1");
    assert.deepEqual(command.slice(0, 2), ["/bin/sh", "-c"]);
    assert.deepEqual(
      [command[3], ...command.slice(-3)],
      ["/sys/fs/cgroup/weir/job-1", ...job.command],
    );
  });

  it("blocks variables that make an allowed program run other code", () => {
    const sort = { path: "/usr/bin/sort", realPath: "/usr/bin/sort" };
    const programs = [sort.path];
    for (const name of ["LD_PRELOAD", "LD_LIBRARY_PATH", "LD_AUDIT", "GCONV_PATH"]) {
      const environment = { LANG: "C", [name]: "../in/0" };
      requirePermittedProgram(sort, {}, environment);
      assert.throws(
        () => requirePermittedProgram(sort, { programs }, environment),
        (thrown) => hasCode(thrown, "NotPermitted") && thrown.message.includes(`"${name}"`),
      );
    }
    requirePermittedProgram(sort, { programs }, { LANG: "C", OLD_LD_X: "y" });
  });

  it("checks a program's location and its symlink targets", () => {
    const found = (path: string, realPath = path) => ({ path, realPath });
    const programs = ["/usr/bin/awk", "/opt/tools/**"];
    for (const allowed of [
      found("/usr/bin/awk", "/usr/bin/mawk"),
      found("/tmp/link", "/opt/tools/a/b"),
    ]) {
      requirePermittedProgram(allowed, { programs });
    }
    for (const refused of [
      found("/usr/bin/sort"),
      found("/usr/bin/awk2"),
      found("/x/usr/bin/awk"),
    ]) {
      assert.throws(
        () => requirePermittedProgram(refused, { programs }),
        (thrown) => hasCode(thrown, "NotPermitted"),
      );
    }
    const view = { paths: ["/usr/"], network: false };
    requirePermittedProgram(found("/bin/sh", "/usr/bin/dash"), { user, view });
    assert.throws(
      () => requirePermittedProgram(found("/srv/x"), { user, view }),
      /worker\.jobPaths/,
    );
  });
});
