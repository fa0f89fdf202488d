import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, relative } from "node:path";
import {
  codeFileOf,
  withCurrentCode,
  withLocalCode,
} from "../../../../src/client/lineage/code-snapshots/snapshot.ts";
import { changedCode } from "../../../../src/rpc/protocol/lineage/job-code.ts";
import { writeFiles } from "../../../support/local-files.ts";
import { shellJob } from "../../../support/shell-job.ts";

describe("a code snapshot", () => {
  let cwd: string;
  beforeEach(async () => {
    cwd = await mkdtemp(join(tmpdir(), "weir-code-"));
    await writeFiles(cwd, {
      "main.py": "import os, util as u\nlazy from pkg import (\n  a,  # first (of one)\n)\n",
      "pkg/a.py": "def f():\n    from .b import c\n",
      "util.py": "",
      "unused.py": "",
      "pkg/__init__.py": "",
      "pkg/b.py": "",
      "pkg/.env": "",
      "run it.sh": ". ./lib.sh",
      "lib.sh": "",
      "params.yaml": "",
      log: "",
      "venv/pyvenv.cfg": "",
      "venv/bin/python": "#!",
    });
  });
  afterEach(() => rm(cwd, { recursive: true }));
  const pkg = ["pkg/__init__.py", "pkg/a.py", "pkg/b.py"];
  const filesOf = async (command: string, ...code: string[]) => {
    const job = await withLocalCode(shellJob(command), { cwd, code });
    return job.code!.files.map(({ path }) => relative(cwd, path));
  };

  it("has the named scripts and the local files that they load", async () => {
    assert.deepEqual(await filesOf(`python ${cwd}/main.py`), ["main.py", ...pkg, "util.py"]);
    assert.deepEqual(await filesOf("python3 -u -m pkg.a"), pkg);
    assert.deepEqual(await filesOf("python -c 'import util'"), ["util.py"]);
    assert.deepEqual(await filesOf("sh 'run it.sh' -p=params.yaml"), [
      "lib.sh",
      "params.yaml",
      "run it.sh",
    ]);
  });

  it("names Windows line ends that keep a script from starting", async () => {
    await writeFiles(cwd, { "crlf.py": "#!/usr/bin/env python3\r\nprint()\r\n" });
    const record = (...argv: string[]) =>
      withLocalCode(shellJob("", { shell: false, argv }), { cwd });
    await assert.rejects(record("./crlf.py"), /crlf.py" has Windows line ends/);
    assert.equal((await record("python3", "crlf.py")).code!.files.length, 1);
  });

  it("omits installed programs, data files and hidden files", async () => {
    assert.deepEqual(await filesOf(`venv/bin/python /usr/bin/ldd ${cwd}/log >log`), []);
    assert.deepEqual(await filesOf("true", "pkg", "venv"), pkg);
  });

  it("resolves the interpreter of a virtual environment", async () => {
    const env = { VIRTUAL_ENV: join(cwd, "venv") };
    for (const [program, options] of [
      ["python", { cwd, env }],
      ["venv/bin/python", { cwd }],
    ] as const) {
      const job = await withLocalCode(shellJob(program, { shell: false }), options);
      assert.deepEqual(job.argv, [join(cwd, "venv/bin/python")]);
      assert.equal(job.environment["VIRTUAL_ENV"], env.VIRTUAL_ENV);
    }
  });

  it("detects edits, new imports and removals, but keeps scripts that are absent here", async () => {
    const job = await withLocalCode(shellJob("python main.py"), { cwd, code: ["pkg"] });
    assert.deepEqual(await withCurrentCode(job), job);
    await writeFiles(cwd, { "util.py": "import unused", "pkg/new": "" });
    for (const name of ["main.py", "pkg/b.py"]) await rm(join(cwd, name));
    assert.deepEqual(
      changedCode(job.code, (await withCurrentCode(job)).code).map((path) => relative(cwd, path)),
      ["pkg/b.py", "pkg/new", "unused.py", "util.py"],
    );
  });

  it("uploads no file that only the server names", async () => {
    await writeFiles(cwd, { "own.py": "import keys", "private/keys.py": "secret" });
    const job = await withLocalCode(shellJob("python own.py"), { cwd });
    const [own, keys] = ["own.py", "private/keys.py"].map((name) =>
      codeFileOf(join(cwd, name), Buffer.alloc(0)),
    );
    for (const forged of [
      { files: [keys!] },
      { declared: [join(cwd, "private")] },
      { declared: [cwd] },
    ]) {
      await assert.rejects(withCurrentCode({ ...job, code: { ...job.code!, ...forged } }), {
        code: "NotPermitted",
      });
    }
    const environment = { PYTHONPATH: join(cwd, "private") };
    const current = await withCurrentCode({
      ...job,
      environment,
      code: { ...job.code!, files: [own!] },
    });
    assert.deepEqual(current.code, job.code);
  });

  it("names a file that is missing or too large", async () => {
    await writeFiles(cwd, { big: randomBytes(700_000).toString("base64") });
    await assert.rejects(
      filesOf("cat big"),
      /largest file is ".*big"\); store large files in Weir/,
    );
    await assert.rejects(filesOf("true", "typo"), /typo" is not a file or directory/);
  });
});
