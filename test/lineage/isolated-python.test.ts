import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { deflateSync } from "node:zlib";
import { readImportReport, watchImports } from "../../src/lineage/import-report.ts";
import { hidesImports } from "../../src/lineage/isolated-python.ts";
import { commandOf } from "../../src/lineage/placeholders.ts";
import { shellJob } from "../support/shell-job.ts";

describe("A Python that ignores its environment", function () {
  this.timeout(120_000);
  let directory: string;
  before(() => {
    directory = mkdtempSync(join(tmpdir(), "weir-isolated-"));
  });
  after(() => rmSync(directory, { recursive: true }));

  it("runs as it would outside Weir, and reports its imports [needs: venv]", async () => {
    const [work, library] = [join(directory, "work"), join(directory, "library")];
    const code = `import sys; print(sys.argv, sys.path[0], __name__, sys.flags); sys.path.append('${library}'); import outside`;
    for (const each of [library, join(work, "app")]) mkdirSync(each, { recursive: true });
    writeFileSync(join(library, "outside.py"), "");
    for (const name of ["main.py", "app/__main__.py"]) writeFileSync(join(work, name), code);
    const python = String(execFileSync("python3", ["-c", "import sys; print(end=sys.executable)"]));
    const commands = [
      ["-I", "main.py", "-x"],
      ["-W", "ignore", "-Sc", code, "a b"],
      ["-E", "-m", "main", "1"],
      ["-E", "app"],
      ["-I", "-", "1"],
    ].map((rest) => ({ argv: [python, ...rest], shell: false }));
    for (const script of [`${python} -E main.py 'a  b'`, `A=1 PYTHONPATH=app ${python} main.py`])
      commands.push({ argv: [script], shell: true });
    const parent = "import subprocess, sys; subprocess.run([sys.executable, 'main.py'])";
    commands.push({ argv: [`PYTHONPATH=app ${python} -c "${parent}"`], shell: true });
    for (const command of commands) {
      const job = { ...shellJob(""), environment: {}, ...command };
      const root = mkdtempSync(join(directory, "root-"));
      const [alone, watched] = [job, await watchImports({ job, root, user: undefined })].map(
        (each) => {
          const [program, ...args] = commandOf(each, { in: [], out: [] });
          const options = { cwd: work, env: each.environment, input: code };
          return String(execFileSync(program, args, options));
        },
      );
      assert.equal(watched, alone);
      assert.match((await readImportReport(root)).entries.join(), /library\/outside.py/);
      assert.equal(hidesImports(job, []), false);
    }
  });

  for (const [text, hides] of [
    ["cd src && python3 -u -I train.py", true],
    ["#!/usr/bin/python3 -Es\n", true],
    ['run([sys.executable, "-S", "step.py"])', true],
    ["# python -I is not needed\npython train.py -I", false],
    ["python -m pip install -I x; python -u train.py", false],
    ["export PYTHONPATH=src\npython train.py", true],
    ["cd app && PYTHONPATH=. torchrun train.py", true],
    ["unset PYTHONHOME PYTHONPATH; python train.py", true],
    ["env -i PATH=/bin python train.py", true],
    ["export PYTHONPATH := src", true],
    ['export PYTHONPATH="src${PYTHONPATH:+:$PYTHONPATH}"; python train.py', false],
    ["PYTHONPATH=$PYTHONPATH:src python train.py; MY_PYTHONPATH=x", false],
    ['#!/bin/python\nsubprocess.run(step, env={"PYTHONPATH": "src"})', true],
    ['#!/bin/python\nos.environ["PYTHONPATH"] = "src"\nos.system("python step.py")', true],
    ['#!/bin/python\nenv["PYTHONPATH"] = (\n"src:" + env["PYTHONPATH"])\nos.system(x)', false],
    ['#!/bin/python\n"""Usage: PYTHONPATH=. python run"""\nimport subprocess', false],
  ] as const) {
    it(`is ${hides ? "" : "not "}found in the script ${JSON.stringify(text)}`, () => {
      const file = { path: "/run", hash: "", size: text.length, isExecutable: true };
      assert.equal(hidesImports(shellJob("./run"), [{ ...file, data: deflateSync(text) }]), hides);
    });
  }
});
